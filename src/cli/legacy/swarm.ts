/** Release d319305 called the settings of a simulated run its swarm, and had other names for some of them. */
import { z } from "zod";
import type { SimulationSettings } from "../../sim/settings.ts";
import { UsageError } from "../shared/result.ts";

const SWARM = z.looseObject({
  strikes: z.array(z.string()).optional(),
  // The number of sessions is a rule of the log now, so a run cannot change it.
  memory: z.strictObject({ window: z.number(), sessions: z.number() }).partial().optional(),
});

/** Returns the value of --settings for a value of --swarm. Throws UsageError. */
export function settingsOfSwarm(text: string): string {
  try {
    const { batches, stormUs, clockSkew, strikes, memory, ...same } = SWARM.parse(JSON.parse(text));
    const faults = strikes?.map((kind) => (kind === "ambush" ? "crashPoint" : kind));
    const renamed = { batchShare: batches, faultPhaseUs: stormUs, clockDrift: clockSkew, faults };
    return JSON.stringify({ ...renamed, retryWindow: memory?.window, ...same });
  } catch (cause) {
    throw new UsageError(`--swarm must be a JSON object such as '{"servers":3,"strikes":["kill"]}'`, {
      cause,
    });
  }
}

export function swarmOf(settings: SimulationSettings): object {
  const {
    batchShare: batches,
    faultPhaseUs: stormUs,
    clockDrift: clockSkew,
    faults,
    retryWindow,
    ...same
  } = settings;
  const strikes = faults.map((kind) => (kind === "crashPoint" ? "ambush" : kind));
  return { ...same, batches, stormUs, clockSkew, strikes, memory: { window: retryWindow } };
}

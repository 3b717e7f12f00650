/** Translates simulator settings to and from the names of release 0.0, in which a run's settings were called its "swarm". */
import { MAX_RETRY_SESSIONS } from "../../engine/kv/log-rules.ts";
import type { FaultKind } from "../../sim/faults/fault-kinds.ts";
import type { SimulationSettings } from "../../sim/settings.ts";
import { UsageError } from "../shared/result.ts";
import { lazyShape } from "../../base/shapes/lazy-shape.ts";

const SWARM_OPTION_SCHEMA = lazyShape((z) =>
  z.looseObject({
    strikes: z.array(z.string()).optional(),
    // `sessions` is accepted but ignored, because the session capacity is now fixed.
    memory: z.strictObject({ window: z.number(), sessions: z.number() }).partial().optional(),
  }),
);

/** Returns the value of --settings for a value of --swarm. Throws UsageError. */
export function swarmOptionToSettings(text: string): string {
  try {
    const { batches, stormUs, clockSkew, strikes, memory, ...same } = SWARM_OPTION_SCHEMA().parse(
      JSON.parse(text),
    );
    const faults = strikes?.map((kind) => (kind === "ambush" ? "crashPoint" : kind));
    const renamed = { batchShare: batches, faultPhaseUs: stormUs, clockDrift: clockSkew, faults };
    return JSON.stringify({ ...renamed, retryWindow: memory?.window, ...same });
  } catch (cause) {
    throw new UsageError(`--swarm must be a JSON object such as '{"servers":3,"strikes":["kill"]}'`, {
      cause,
    });
  }
}

/**
 * The --json output for a simulated run. If the run failed, `settings` lists only the values that differ from those
 * that its seed generates.
 */
interface RunJson {
  readonly settings?: Partial<SimulationSettings>;
  readonly faults?: Readonly<Record<string, number>>;
  readonly violation?: RunJson | null;
  readonly firstViolation?: RunJson | null;
  readonly smaller?: RunJson;
}

const OLD_FAULT_NAMES: Readonly<Partial<Record<FaultKind, string>>> = {
  clockDrift: "clockSkew",
  crashPoint: "ambush",
  serverReplaced: "replaced",
  readdedNewFiles: "joinedAnew",
  transferDone: "transferred",
  transferOnStop: "handedOver",
};

/** Returns the output of `simulate --json` with the old names beside the new ones. */
export function legacySimulateJsonFields(json: RunJson): object {
  const { settings, faults, violation, firstViolation, smaller } = json;
  const oldCounts = Object.entries(OLD_FAULT_NAMES).flatMap(([kind, old]) =>
    faults?.[kind] === undefined ? [] : [[old, faults[kind]]],
  );
  return {
    ...json,
    ...(settings && { swarm: toLegacySwarmJson(settings) }),
    ...(oldCounts.length > 0 && { faults: { ...faults, ...Object.fromEntries(oldCounts) } }),
    ...(violation && { violation: legacySimulateJsonFields(violation) }),
    ...(firstViolation && { firstViolation: legacySimulateJsonFields(firstViolation) }),
    ...(smaller && { smaller: legacySimulateJsonFields(smaller) }),
  };
}

function toLegacySwarmJson(settings: Partial<SimulationSettings>): object {
  const {
    batchShare: batches,
    faultPhaseUs: stormUs,
    clockDrift: clockSkew,
    faults,
    retryWindow,
    ...same
  } = settings;
  const strikes = faults?.map((kind) => OLD_FAULT_NAMES[kind] ?? kind);
  const memory =
    retryWindow === undefined ? undefined : { window: retryWindow, sessions: MAX_RETRY_SESSIONS };
  return { ...same, batches, stormUs, clockSkew, strikes, memory };
}

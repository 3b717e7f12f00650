/** Translates simulator settings to and from the names of release 0.0, in which a run's settings were called its "swarm". */
import { MAX_RETRY_SESSIONS } from "../../engine/kv/log-rules.ts";
import type { FaultKind } from "../../sim/faults/fault-kinds.ts";
import type { SimulationSettings } from "../../sim/settings.ts";
import { UsageError } from "../shared/result.ts";
import { lazyZodSchema } from "../../base/shapes/lazy-shape.ts";

const LEGACY_SIM_SETTINGS_SCHEMA = lazyZodSchema((z) =>
  z.looseObject({
    strikes: z.array(z.string()).optional(),
    // `sessions` is accepted but ignored, because the session capacity is now fixed.
    memory: z.strictObject({ window: z.number(), sessions: z.number() }).partial().optional(),
  }),
);

/** Converts the JSON of the simulator's legacy flag --swarm to the JSON of its successor, --settings. Throws UsageError. */
export function convertLegacySimSettings(text: string): string {
  try {
    const { batches, stormUs, clockSkew, strikes, memory, ...same } = LEGACY_SIM_SETTINGS_SCHEMA().parse(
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
interface SimulationResultJson {
  readonly settings?: Partial<SimulationSettings>;
  readonly faults?: Readonly<Record<string, number>>;
  readonly violation?: SimulationResultJson | null;
  readonly firstViolation?: SimulationResultJson | null;
  readonly smaller?: SimulationResultJson;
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
export function withLegacySimulationFields(json: SimulationResultJson): object {
  const { settings, faults, violation, firstViolation, smaller } = json;
  const oldCounts = Object.entries(OLD_FAULT_NAMES).flatMap(([kind, old]) =>
    faults?.[kind] === undefined ? [] : [[old, faults[kind]]],
  );
  return {
    ...json,
    ...(settings && { swarm: toLegacySwarmJson(settings) }),
    ...(oldCounts.length > 0 && { faults: { ...faults, ...Object.fromEntries(oldCounts) } }),
    ...(violation && { violation: withLegacySimulationFields(violation) }),
    ...(firstViolation && { firstViolation: withLegacySimulationFields(firstViolation) }),
    ...(smaller && { smaller: withLegacySimulationFields(smaller) }),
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

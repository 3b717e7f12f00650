/**
 * Parses --settings, such as '{"servers":3,"network":{"loss":0}}', which overrides some of the settings derived from
 * the seed.
 */
import { MAX_SUPPORTED_CLUSTER_VERSION } from "../../../engine/kv/cluster-version.ts";
import type { ZodType } from "zod";
import {
  BACKUP_FAULTS,
  LIFECYCLE_FAULTS,
  RANDOM_FAULTS,
  NETWORK_FAULTS,
  RESIZING_FAULTS,
  STANDBY_FAULTS,
  TARGETED_FAULTS,
} from "../../../sim/faults/fault-kinds.ts";
import { settingsFromSeed, type SimulationSettings } from "../../../sim/settings.ts";
import { UsageError } from "../../shared/result.ts";
import { lazyZodSchema } from "../../../base/shapes/lazy-shape.ts";

/** The upper limit of every duration setting: an hour of simulated time. */
const MAX_DURATION_US = 3_600_000_000;

const settingsSchema = lazyZodSchema((z) => {
  const positive = (max: number) => z.int().min(1).max(max);
  const microseconds = z.int().min(1).max(MAX_DURATION_US);
  const probability = z.number().min(0).max(1);

  const latency = { latencyMinUs: microseconds, latencyMaxUs: microseconds };

  return z.strictObject({
    lifecycle: z
      .array(
        z.enum([
          ...LIFECYCLE_FAULTS,
          ...BACKUP_FAULTS,
          ...STANDBY_FAULTS,
          ...NETWORK_FAULTS,
          ...RESIZING_FAULTS,
        ]),
      )
      .nullable(),
    servers: positive(15),
    spares: z.int().min(0).max(15),
    clients: z.int().min(0).max(100),
    keys: positive(1000),
    thinkTimeUs: microseconds,
    batchShare: probability,
    faultPhaseUs: microseconds,
    network: z.strictObject({
      ...latency,
      loss: probability,
      duplication: probability,
      delay: probability,
      delayMaxUs: microseconds,
      holdBack: probability,
      lateCalls: probability,
    }),
    disk: z.strictObject({ ...latency, fsyncError: probability, slow: probability, slowMaxUs: microseconds }),
    faultEveryUs: microseconds,
    faultsAtOnce: positive(100),
    faults: z.array(z.enum(RANDOM_FAULTS)),
    targeted: z.array(z.enum(TARGETED_FAULTS)).nullable(),
    clockDrift: z.number().min(0).max(0.5),
    maxBatchEntries: positive(10_000),
    maxInflight: positive(1000),
    maxSegmentBytes: positive(1_000_000_000),
    snapshot: z.strictObject({
      everyEntries: z.int().min(0).max(1_000_000),
      keepEntries: z.int().min(0).max(1_000_000),
      maxChunkBytes: positive(1_000_000),
    }),
    history: z.strictObject({ revisions: positive(1_000_000), bytes: positive(1_000_000_000) }),
    retention: z
      .discriminatedUnion("mode", [
        z.strictObject({ mode: z.literal("periodic"), ms: positive(5000) }),
        z.strictObject({ mode: z.literal("revision"), revisions: positive(1_000_000) }),
      ])
      .nullable(),
    store: z.strictObject({
      segmentBytes: positive(1_000_000_000),
      chunkBytes: positive(1_000_000),
      stepKeys: positive(1_000_000),
    }),
    leafKeys: z.int().min(2).max(128),
    hasSmallThresholds: z.boolean(),
    windowBytes: z.int().min(0).default(4_000_000),
    heldBytes: z.int().min(0).default(1_000_000),
    tinyBudgetBytes: z.int().min(100_000).nullable().default(null),
    stepUs: z.int().min(0).max(100_000),
    maxValueBytes: z.int().min(0).max(100_000),
    leaseSpeed: positive(20),
    swapShare: probability,
    deleteShare: probability,
    touchShare: probability,
    watchers: z.int().min(0).max(100),
    leaseholders: z.int().min(0).max(100),
    historians: z.int().min(0).max(100),
    administrators: z.int().min(0).max(100),
    rangeClients: z.int().min(0).max(100),
    tenants: z.int().min(0).max(100),
    contenders: z.int().min(0).max(100),
    frontends: positive(100),
    frontendRestart: probability,
    firstVersion: positive(MAX_SUPPORTED_CLUSTER_VERSION),
    upgradeAtUs: z.int().min(0),
    retryWindow: positive(65_536),
  }) satisfies ZodType<SimulationSettings>;
});

const SETTING_GROUP_NAMES = ["network", "disk", "snapshot", "history", "store"] as const;

/** Returns the settings that are derived from `seed`, overridden by the JSON object in `text`. Throws UsageError. */
export function parseSimulationSettings(seed: number, text: string): SimulationSettings {
  const changes = parseSettingsJson(text);
  const drawn = settingsFromSeed(seed);
  const groups = SETTING_GROUP_NAMES.flatMap((name) =>
    isObject(changes[name]) ? [[name, { ...drawn[name], ...changes[name] }]] : [],
  );
  const parsed = settingsSchema().safeParse({ ...drawn, ...changes, ...Object.fromEntries(groups) });
  if (parsed.success) return parsed.data;
  const [issue] = parsed.error.issues;
  const where = issue === undefined || issue.path.length === 0 ? "" : `${issue.path.join(".")}: `;
  throw new UsageError(`--settings: ${where}${issue?.message ?? "invalid"}`);
}

function parseSettingsJson(text: string): Readonly<Record<string, unknown>> {
  try {
    const value: unknown = JSON.parse(text);
    if (isObject(value)) return value;
  } catch {
    // Invalid JSON gets the UsageError below.
  }
  throw new UsageError(`--settings must be a JSON object, for example '{"servers":3,"faults":["kill"]}'`);
}

function isObject(value: unknown): value is Readonly<Record<string, unknown>> {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

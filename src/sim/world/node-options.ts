import { TARGET_SECTION_CHARS } from "../../engine/kv/state/sections.ts";
import type { NodeLimits } from "../../engine/node/node-parts.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import type { EngineDependencies } from "../../server/engine.ts";
import type { SimEnvironment } from "../environment.ts";
import type { SimulationSettings } from "../settings.ts";
import { SIMULATED_CONFIG } from "./member-process.ts";
import { simulatedUpgradeWaitMs, supportedVersionOf } from "./upgrade.ts";

/** The rate limit of snapshot transfers, high enough that the pauses between chunks hardly matter. */
const SNAPSHOT_BYTES_PER_SECOND = 1_000_000;

/** The size limit of an AppendEntries. It is low on purpose, so that some single values exceed it. */
const MAX_APPEND_ENTRIES_BYTES = 10_000;

/** Some members get this minimum election timeout, so that the others are preferred as leaders. */
const LONGER_ELECTION_TIMEOUT_MIN_MS = 225;

/** Queue limits that are low enough for a simulated run to reach. */
export const SIM_QUEUE_LIMITS: NodeLimits = {
  maxPendingProposals: 1000,
  maxPendingBytes: TARGET_SECTION_CHARS + 1000,
  maxPendingReads: 100,
  maxPendingRpcs: 1000,
};

/** Returns the engine options of a simulated server, derived from the run's settings. */
export function nodeOptions(
  id: MemberId,
  { settings, random, timeline, config }: SimEnvironment & Pick<EngineDependencies, "config">,
): Pick<
  EngineDependencies,
  | "raftOptions"
  | "tickMs"
  | "limits"
  | "snapshots"
  | "fileRetentionOptions"
  | "config"
  | "corruptionCheckIntervalMs"
  | "maxSupportedClusterVersion"
  | "upgradeWaitMs"
> {
  const { maxBatchEntries, maxInflight, snapshot } = settings;
  // In some runs, give members 0, 3 and 6 a longer election timeout. `maxInflight === 1` serves only to select a third
  // of the runs.
  const { tickMs, heartbeatMs, electionTimeoutMinMs, electionTimeoutMaxMs } = SIMULATED_CONFIG.raft;
  const electionTimeoutMs =
    maxInflight === 1 && id % 3 === 0 ? LONGER_ELECTION_TIMEOUT_MIN_MS : electionTimeoutMinMs;
  return {
    tickMs,
    raftOptions: {
      id,
      electionTimeoutMinTicks: electionTimeoutMs / tickMs,
      electionTimeoutMs,
      electionTimeoutMaxTicks: electionTimeoutMaxMs / tickMs,
      heartbeatTicks: heartbeatMs / tickMs,
      maxBatchEntries,
      maxBatchBytes: MAX_APPEND_ENTRIES_BYTES,
      maxInflight,
      pipelinesOnlyFullBatches: pipelinesOnlyFullBatches(settings),
      maxEntriesPerApplyBatch: maxBatchEntries,
      windowBytes: settings.windowBytes,
      randomInt: (min, max) => random.int(min, max),
    },
    limits: SIM_QUEUE_LIMITS,
    fileRetentionOptions: { heldFileBudgetBytes: settings.heldBytes, keepForExternalDirCopyMs: 0 },
    config,
    corruptionCheckIntervalMs: 2000,
    maxSupportedClusterVersion: () => supportedVersionOf(id, { settings, timeline }),
    upgradeWaitMs: simulatedUpgradeWaitMs(settings),
    snapshots: {
      entries: snapshot.everyEntries || Infinity,
      bytes: Infinity,
      keepEntries: snapshot.keepEntries,
      chunkBytes: snapshot.maxChunkBytes,
      transferBytesPerSecond: SNAPSHOT_BYTES_PER_SECOND,
    },
  };
}

/**
 * Returns whether leaders in this run pipeline only full AppendEntries batches, as they do in production. In other runs
 * they also pipeline partial batches, which exposes more bugs.
 */
export function pipelinesOnlyFullBatches({ maxInflight }: Pick<SimulationSettings, "maxInflight">): boolean {
  return maxInflight === 2;
}

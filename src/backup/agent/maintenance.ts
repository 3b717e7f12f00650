/** Schedules archive maintenance: removing expired objects and merging small ones. */
import type { Logger } from "../../base/observability/logger.ts";
import type { HistoryName } from "../archive/layout.ts";
import type { ObjectStore } from "../objects/object-store.ts";
import { ArchiveMaintenance } from "../maintenance/archive-maintenance.ts";
import type { LogUploadQueue } from "./log-queue.ts";
import { FailureLog } from "./failure-log.ts";
import type { ConditionVariable } from "./condition.ts";
import { checkObjectAncestry } from "../archive/ancestry.ts";
import type { LogReader } from "./log-reader.ts";

const MAINTENANCE_INTERVAL_MS = 120_000;

export interface ArchiveMaintenanceDependencies {
  readonly store: ObjectStore;
  readonly log: Logger;
  /** Returns the wall-clock time. This clock may be set wrongly, so it never decides alone that an object has expired. */
  readonly wallMs: () => number;
  /** The retention period: how far into the past the archive must be able to restore. */
  readonly retentionMs: number;
}

/** Runs maintenance until the backup ends. Calls `onFault` after a round that found a new damaged or unreadable object. */
export async function runArchiveMaintenance(
  { store, retentionMs, log, wallMs }: ArchiveMaintenanceDependencies,
  { clusterId, branch }: HistoryName,
  condition: ConditionVariable,
  { queue, reader }: { readonly queue: LogUploadQueue; readonly reader: Pick<LogReader, "lineage"> },
  onFault: () => void,
): Promise<void> {
  const maintenance = new ArchiveMaintenance({
    store,
    retentionMs,
    log,
    mayBeFromDivergedLog: (object) => checkObjectAncestry(object, reader.lineage) === "foreign",
    clock: { wallMs, monotonicMs: () => condition.clock.nowMs() },
  });
  const failures = new FailureLog(condition.clock, log, "remove or merge old objects");
  const pauseMs = Math.min(MAINTENANCE_INTERVAL_MS, retentionMs / 4);
  for (;;) {
    await condition.pause(pauseMs);
    const { uploadedBytes } = queue;
    // Merge small log objects only after a new write, so that no log objects are uploaded while the cluster is idle.
    const merges = await condition.until(() => queue.uploadedBytes > uploadedBytes, pauseMs);
    if (condition.isClosed()) return;
    const { faultyObjectCount } = maintenance;
    await maintenance.runRound(clusterId, merges, branch).then(
      () => failures.recordSuccess(),
      (error: unknown) => failures.recordAndGetBackoffMs(error),
    );
    if (maintenance.faultyObjectCount > faultyObjectCount) onFault();
  }
}

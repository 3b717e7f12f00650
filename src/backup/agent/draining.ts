/**
 * Uploads the log entries that are still queued when a cluster is replaced or diverges from its archive. The queue may
 * hold the only copy of the last writes.
 */
import { nullIfRaftKvError } from "../../base/errors.ts";
import type { LogUploadQueue } from "./log-queue.ts";
import type { ConditionVariable } from "./condition.ts";
import type { Logger } from "../../base/observability/logger.ts";

export interface UploadWaitOptions {
  readonly log: Pick<Logger, "error">;
  readonly volumeCheckIntervalMs: number;
  /** Resolves to whether the mounted archive volume has the base snapshot that the queued entries follow. */
  readonly volumeHasBase: () => Promise<boolean>;
  /**
   * Resolves to whether the cluster still has the queued entries. If so, dropping the queue loses nothing: the writes
   * reach the archive when the agent next backs up the cluster.
   */
  readonly clusterHasAppliedQueuedEntries: () => Promise<boolean>;
}

/** Resolves when the queued writes are uploaded or can be dropped, or when `condition` is closed. There is no timeout. */
export async function waitForQueuedUploads(
  queue: LogUploadQueue,
  condition: ConditionVariable,
  checks: UploadWaitOptions,
): Promise<void> {
  const lacksWrites = (): boolean => queue.userWritesUploadedThroughIndex < queue.nextIndexToRead - 1;
  const isDone = (): boolean =>
    condition.isClosed() || queue.awaitsBase || (!lacksWrites() && !queue.isUploading);
  if (lacksWrites()) queue.requestUploadThrough(queue.nextIndexToRead - 1);
  for (let isLogged = false; !isDone(); isLogged = queue.awaitsVolumeRemount) {
    const hasBase = await checks.volumeHasBase().catch(nullIfRaftKvError);
    if (hasBase !== null) queue.awaitsVolumeRemount = !hasBase;
    if (
      queue.awaitsVolumeRemount &&
      (await checks.clusterHasAppliedQueuedEntries().catch(nullIfRaftKvError)) === true
    )
      queue.clearAndRestartAt(0);
    if (queue.awaitsVolumeRemount && lacksWrites() && !isLogged)
      checks.log.error(
        "this agent may have the only copy of some writes: mount the former volume before you stop it",
      );
    condition.notifyAll();
    await condition.until(isDone, checks.volumeCheckIntervalMs);
  }
}

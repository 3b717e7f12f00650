/**
 * Uploads the log entries that are still queued when a cluster is replaced or diverges from its archive. The queue may
 * hold the only copy of the last writes.
 */
import { nullIfRaftKvError } from "../../base/errors.ts";
import type { LogQueue } from "./log-queue.ts";
import type { ConditionVariable } from "./condition.ts";
import type { Logger } from "../../base/observability/logger.ts";

export interface DrainQueueParts {
  readonly log: Pick<Logger, "error">;
  readonly checkIntervalMs: number;
  /** Resolves to whether the mounted archive volume has the base snapshot that the queued entries follow. */
  readonly volumeHasBase: () => Promise<boolean>;
  /**
   * Resolves to whether the running cluster has applied the queued entries. If so, the next backup archives them, and
   * the queue can be dropped.
   */
  readonly clusterStillHasLog: () => Promise<boolean>;
}

/** Resolves when the queue is uploaded or no longer needed, or when `condition` ends. There is no timeout. */
export async function drainQueue(
  queue: LogQueue,
  condition: ConditionVariable,
  checks: DrainQueueParts,
): Promise<void> {
  const lacksWrites = (): boolean => queue.uploadedIndex < queue.nextIndex - 1;
  const isDone = (): boolean =>
    condition.hasEnded() || queue.awaitsBase || (!lacksWrites() && !queue.isUploading);
  if (lacksWrites()) queue.flushThrough(queue.nextIndex - 1);
  for (let isLogged = false; !isDone(); isLogged = queue.awaitsVolume) {
    const hasBase = await checks.volumeHasBase().catch(nullIfRaftKvError);
    if (hasBase !== null) queue.awaitsVolume = !hasBase;
    if (queue.awaitsVolume && (await checks.clusterStillHasLog().catch(nullIfRaftKvError)) === true)
      queue.continueAt(0);
    if (queue.awaitsVolume && lacksWrites() && !isLogged)
      checks.log.error(
        "this agent may have the only copy of some writes: mount the former volume before you stop it",
      );
    condition.notifyAll();
    await condition.until(isDone, checks.checkIntervalMs);
  }
}

/**
 * An idle cluster adds no log entries to its archive, so agents upload idle markers. This module computes from the
 * markers until what time the archive is known to be complete (rule K3).
 */
import { listArchivedHistories, type ReadableObjectStore } from "./archive-objects.ts";
import type { ArchivedHistory } from "./catalogue.ts";
import { lastKnownCommittedIndex } from "./choice.ts";

/** Buckets are listed less often than directories, because a listing is billed like an upload. */
const S3_LISTING_INTERVAL_MS = 30_000;
const DIRECTORY_LISTING_INTERVAL_MS = 3000;
/** The time allowed for an agent to list the archive, query a member, and upload a marker that says the cluster is idle. */
const MARKER_UPLOAD_GRACE_MS = 5000;
const ARCHIVE_POLL_INTERVAL_MS = 1000;

/** Returns how often an agent lists an archive. While the cluster is idle, the agent stores an idle marker after each listing. */
export function listingIntervalMs(location: string): number {
  return location.startsWith("s3://") ? S3_LISTING_INTERVAL_MS : DIRECTORY_LISTING_INTERVAL_MS;
}

/** Returns the time until which the cluster is known to have been idle after its last archived entry; 0 if unknown. */
export function knownIdleUntilMs(history: ArchivedHistory, nowMs: number): number {
  const lastIndex = lastKnownCommittedIndex(history);
  // An agent whose clock is ahead would make the idle period look too long. So ignore markers dated in the future, and
  // cap each marker's time at the modification time that the storage reports for it.
  return history.markers
    .filter(({ kind, index, timeMs }) => kind === "quiet" && index === lastIndex && timeMs <= nowMs)
    .reduce((most, { timeMs, modifiedMs = Infinity }) => Math.max(most, Math.min(timeMs, modifiedMs)), 0);
}

export interface WaitForArchiveOptions {
  readonly wallMs: () => number;
  readonly pause: (ms: number) => Promise<void>;
  /** Called once when the wait begins, with the longest time that it can take. */
  readonly onWaitStarted: (maxMs: number) => Promise<void>;
}

/**
 * If `timeMs` was only moments ago, a running agent may not have archived everything up to that time yet. This waits
 * for the agent. It also resolves after a timeout, so the caller must still check that the archive reaches `timeMs`.
 */
export async function waitUntilArchiveCoversTime(
  store: ReadableObjectStore,
  timeMs: number,
  { wallMs, pause, onWaitStarted }: WaitForArchiveOptions,
): Promise<void> {
  const silenceMs = listingIntervalMs(store.location) + MARKER_UPLOAD_GRACE_MS;
  // An agent lists the archive periodically, and uploads an idle marker after each listing. It skips the marker if a
  // write arrived during the listing, so allow time for two listings.
  const maxWaitMs = 2 * silenceMs;
  const isAwaited = (history: ArchivedHistory): boolean => {
    const nowMs = wallMs();
    const endMs = Math.max(history.spans.at(-1)?.last.timeMs ?? 0, knownIdleUntilMs(history, nowMs));
    const uploads = [...history.objects, ...history.markers];
    return endMs < timeMs && uploads.some(({ modifiedMs = 0 }) => Math.abs(nowMs - modifiedMs) < silenceMs);
  };
  const firstAgeMs = wallMs() - timeMs;
  for (let ageMs = firstAgeMs; ageMs >= 0 && ageMs < maxWaitMs; ageMs += ARCHIVE_POLL_INTERVAL_MS) {
    if (!(await listArchivedHistories(store)).some(isAwaited)) return;
    if (ageMs === firstAgeMs) await onWaitStarted(maxWaitMs - ageMs);
    await pause(ARCHIVE_POLL_INTERVAL_MS);
  }
}

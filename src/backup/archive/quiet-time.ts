/** The time after the last write, which an archive covers as far as the notes of its agents reach (K3). */
import { readCatalogue, type ReadableStore } from "./archive-objects.ts";
import type { HistoryCatalogue } from "./catalogue.ts";
import { lastKnownIndex } from "./choice.ts";

/** A listing of a bucket costs as much as an upload. */
const LIST_BUCKET_MS = 30_000;
const LIST_DIRECTORY_MS = 3000;
/** For an agent to list the archive, ask a member and upload a note. */
const NOTING_MS = 5000;
const POLL_MS = 1000;

/** Returns how often an agent lists an archive. While the cluster is quiet, a note follows each listing. */
export function listingIntervalMs(location: string): number {
  return location.startsWith("s3://") ? LIST_BUCKET_MS : LIST_DIRECTORY_MS;
}

/** Returns until when a history is known to have had no write after its last entry; 0 if no note tells. */
export function quietUntilMs(history: HistoryCatalogue, nowMs: number): number {
  const lastIndex = lastKnownIndex(history);
  // A note counts only as far as the clocks of its agent, of the storage and of this machine agree.
  return history.notes
    .filter(({ kind, index, timeMs }) => kind === "quiet" && index === lastIndex && timeMs <= nowMs)
    .reduce((most, { timeMs, modifiedMs = Infinity }) => Math.max(most, Math.min(timeMs, modifiedMs)), 0);
}

export interface Waiting {
  readonly wallMs: () => number;
  readonly pause: (ms: number) => Promise<void>;
  /** Called once, before the first pause. */
  readonly onWait: (maxMs: number) => Promise<void>;
}

/** Waits while an agent seems to run whose next upload will cover a recent time. The caller must still check that. Rejects as readCatalogue. */
export async function awaitCoverage(
  store: ReadableStore,
  timeMs: number,
  { wallMs, pause, onWait }: Waiting,
): Promise<void> {
  const silenceMs = listingIntervalMs(store.location) + NOTING_MS;
  // An agent skips a note if a write arrives during its listing.
  const maxWaitMs = 2 * silenceMs;
  const isAwaited = (history: HistoryCatalogue): boolean => {
    const nowMs = wallMs();
    const endMs = Math.max(history.spans.at(-1)?.last.timeMs ?? 0, quietUntilMs(history, nowMs));
    const uploads = [...history.objects, ...history.notes];
    return endMs < timeMs && uploads.some(({ modifiedMs = 0 }) => Math.abs(nowMs - modifiedMs) < silenceMs);
  };
  const firstAgeMs = wallMs() - timeMs;
  for (let ageMs = firstAgeMs; ageMs >= 0 && ageMs < maxWaitMs; ageMs += POLL_MS) {
    if (!(await readCatalogue(store)).some(isAwaited)) return;
    if (ageMs === firstAgeMs) await onWait(maxWaitMs - ageMs);
    await pause(POLL_MS);
  }
}

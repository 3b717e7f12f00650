/** Computes the steps of an undo. A step is a conditional put or delete of one key. */
import type { ByteString } from "../../base/byte-string.ts";
import { RaftKvError } from "../../base/errors.ts";
import type { KeyRange } from "../../engine/kv/key-range.ts";
import { NO_LEASE, type LeaseId, type Revision } from "../../engine/kv/key-version.ts";
import { peekItemWithLowerKey, KeyCursor } from "../key-order.ts";
import { USE_ARCHIVE_HINT, type RevisionHistorySource, type StoredKeyValue } from "./history-source.ts";

export interface UndoWrite {
  readonly key: ByteString;
  /** The value to put. null: the key is to be deleted. */
  readonly value: ByteString | null;
  /**
   * Whether the old or the replaced version has a lease. Such a step is never written. The key belongs to a process:
   * deleting it can give a lock a second holder, and restoring it can block a lock that was released.
   */
  readonly isLeased: boolean;
  /** The mod revision that the key must still have for the step to apply; 0 if the key must be absent. */
  readonly expectedModRevision: Revision;
}

const MAX_BATCH_KEYS = 4096;
const MAX_BATCH_BYTES = 4 * 1024 * 1024;

/** Returns whether a version of a key has a lease. `version` is null for a missing key. */
export function hasLease(version: { readonly lease: LeaseId } | null): boolean {
  return version !== null && version.lease !== NO_LEASE;
}

/**
 * Yields the puts and deletes that revert a revision. Calls `onPartial` if the user lacks read permission for part of
 * the range.
 */
export async function* writesToRevertRevision(
  past: RevisionHistorySource,
  range: KeyRange,
  revision: Revision,
  onPartial: () => void,
): AsyncGenerator<readonly UndoWrite[]> {
  const query = {
    range,
    firstRevision: revision,
    lastRevision: revision,
    withValues: true,
    withPrevious: true,
  };
  for await (const { changes, isPartial } of past.changes(query)) {
    if (isPartial) onPartial();
    if (changes.some(({ isPreviousCompacted }) => isPreviousCompacted)) {
      const problem =
        past.kind === "cluster"
          ? `are compacted. ${USE_ARCHIVE_HINT}`
          : "are older than the archive's beginning";
      throw new RaftKvError("failedPrecondition", `the values before revision ${revision} ${problem}`);
    }
    // Skip puts that changed neither the value nor the lease.
    const real = changes.filter(
      ({ previous, isDeletion, value, lease }) =>
        isDeletion || previous?.value !== value || previous.lease !== lease,
    );
    yield real.map(({ key, lease, previous, isDeletion }) => ({
      key,
      value: previous?.value ?? null,
      isLeased: lease !== NO_LEASE || hasLease(previous),
      expectedModRevision: isDeletion ? 0 : revision,
    }));
  }
}

/** Yields the puts and deletes that turn the current keys into the wanted keys. Both inputs must be sorted by key. */
export async function* diffKeysIntoUndoWrites(
  presentKeys: AsyncIterable<readonly StoredKeyValue[]>,
  wantedKeys: AsyncIterable<readonly StoredKeyValue[]>,
): AsyncGenerator<readonly UndoWrite[]> {
  await using present = new KeyCursor(presentKeys);
  await using wanted = new KeyCursor(wantedKeys);
  let [steps, bytes, compared]: [UndoWrite[], number, number] = [[], 0, 0];
  for (;;) {
    if (present.needsPage) await present.loadPageIfNeeded();
    if (wanted.needsPage) await wanted.loadPageIfNeeded();
    const key = peekItemWithLowerKey(present, wanted)?.key;
    if (key === undefined) break;
    const [now, then] = [present.takeHeadIfKeyEquals(key), wanted.takeHeadIfKeyEquals(key)];
    const step = {
      key,
      value: then?.value ?? null,
      isLeased: hasLease(now) || hasLease(then),
      expectedModRevision: now?.modRevision ?? 0,
    };
    if (now?.value !== then?.value || now?.lease !== then?.lease) {
      steps.push(step);
      bytes += key.length + (step.value?.length ?? 0);
    }
    // Yield regularly even if no key differs, so that the caller can notice an interruption.
    if ((compared += 1) < MAX_BATCH_KEYS && bytes < MAX_BATCH_BYTES) continue;
    yield steps;
    [steps, bytes, compared] = [[], 0, 0];
  }
  yield steps;
}

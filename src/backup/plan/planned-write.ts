/** Computes the steps of a plan. A step is a conditional put or delete of one key. */
import type { ByteString } from "../../base/byte-string.ts";
import { NO_LEASE, type LeaseId, type Revision } from "../../engine/kv/key-version.ts";
import { peekItemWithLowerKey, KeyCursor } from "../key-order.ts";
import type { StoredKeyValue } from "../undo/history-source.ts";

export interface PlannedWrite {
  readonly key: ByteString;
  /** The value to put. null: the key is to be deleted. */
  readonly value: ByteString | null;
  /**
   * Whether the wanted or the present version has a lease. Such a step is never written. The key belongs to a process:
   * deleting it can give a lock a second holder, and restoring it can block a lock that was released.
   */
  readonly isLeased: boolean;
  /** The mod revision that the key must still have for the step to apply; 0 if the key must be absent. */
  readonly expectedModRevision: Revision;
}

export type WantedKeyValue = Pick<StoredKeyValue, "key" | "value" | "lease">;

const MAX_BATCH_KEYS = 4096;
const MAX_BATCH_BYTES = 4 * 1024 * 1024;

/** Returns whether a version of a key has a lease. `version` is null for a missing key. */
export function hasLease(version: { readonly lease: LeaseId } | null): boolean {
  return version !== null && version.lease !== NO_LEASE;
}

/** Yields the puts and deletes that turn the current keys into the wanted keys. Both inputs must be sorted by key. */
export async function* diffKeysIntoWrites(
  presentKeys: AsyncIterable<readonly StoredKeyValue[]>,
  wantedKeys: AsyncIterable<readonly WantedKeyValue[]>,
): AsyncGenerator<readonly PlannedWrite[]> {
  await using present = new KeyCursor(presentKeys);
  await using wanted = new KeyCursor(wantedKeys);
  let [steps, bytes, compared]: [PlannedWrite[], number, number] = [[], 0, 0];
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

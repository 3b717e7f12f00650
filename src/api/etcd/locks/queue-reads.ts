/** Finds keys in the queue of a lock or election. Other keys in its range are skipped. */
import type { ByteString } from "../../../base/byte-string.ts";
import { retryAfterRepair } from "../../../engine/kv/damaged-values.ts";
import type { KeyRange } from "../../../engine/kv/key-range.ts";
import type { KeyVersion, KeyVersionWithValue, Revision } from "../../../engine/kv/key-version.ts";
import { WorkBudget, type Steps } from "../../../engine/kv/steps.ts";
import type { StoreReader } from "../../../engine/kv/store/store-reader.ts";
import { keyRangeOfLockOrElection } from "../../../net/requests/etcd-requests.ts";
import { isLockQueueKey } from "../../../net/wire/lock-queue-key.ts";
import type { EtcdContext } from "../context.ts";
import { runStepsOnQueue } from "../long-range.ts";

/** Ranks a key by its create revision. Infinity skips the key. */
type RankOf = (createRevision: Revision) => number;

/** Returns whether a key in the range of a queue belongs to that queue. */
export function isInQueue(range: KeyRange, { key, lease, version }: KeyVersion): boolean {
  return isLockQueueKey(key.slice(range.start.length), lease, version);
}

/** Resolves to the present key of the queue `name` that has the lowest rank, or to null if there is none. */
export function findPresentQueueKey(
  { queue, machine }: EtcdContext,
  name: ByteString,
  rankOf: RankOf,
): Promise<Pick<KeyVersion, "key" | "createRevision" | "modRevision"> | null> {
  const { store } = machine;
  const steps = findQueueKey(
    store,
    keyRangeOfLockOrElection(name),
    store.revision,
    rankOf,
    ({ key, createRevision, modRevision }) => ({ key, createRevision, modRevision }),
  );
  return runStepsOnQueue(queue, null, steps);
}

/**
 * Finds the queue key in the range with the lowest rank, and returns `read(version)` for it. Returns null if there is none.
 *
 * The generator pins `revision` only at its first `next()`. Start it before a compaction can discard that revision.
 */
export function* findQueueKey<R>(
  store: StoreReader,
  range: KeyRange,
  revision: Revision,
  rankOf: RankOf,
  read: (version: KeyVersionWithValue) => R,
): Steps<R | null> {
  const unpin = store.pin(revision);
  try {
    let [first, lowest] = [0, Infinity];
    yield* store.visitKeysAt(range, revision, false, new WorkBudget(store.maxKeysPerStep), (id) => {
      const rank = rankOf(store.numericField(id, "createRevision"));
      if (rank < lowest && isInQueue(range, store.keyVersionById(id))) [first, lowest] = [id, rank];
      return true;
    });
    return lowest === Infinity ? null : yield* retryAfterRepair(() => read(store.versionWithValue(first)));
  } finally {
    unpin();
  }
}

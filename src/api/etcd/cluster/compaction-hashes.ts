/**
 * Keeps the HashKV results of compacted revisions. As in etcd, the hashes of the last ten compactions stay in memory.
 * A hash depends on how far the store was already compacted, so it is saved with that `compactedRevision`. Two hashes
 * are comparable only if they have the same `compactedRevision`.
 *
 * etcd hashes all values at every compaction. In a large store that would take seconds, and delay the freeing of space.
 * So RaftKV computes no hash if the store is large or the compaction is automatic. It only keeps the result of an
 * earlier HashKV call for that revision, if there was one.
 */
import { nullIfRaftKvError } from "../../../base/errors.ts";
import type { Revision } from "../../../engine/kv/key-version.ts";
import { FifoMap } from "../../../engine/kv/retries/fifo-map.ts";
import type { StateReader } from "../../../engine/kv/state-reader.ts";
import type { Steps } from "../../../engine/kv/steps.ts";
import type { StoreReader } from "../../../engine/kv/store/store-reader.ts";
import { computeEtcdHashKv } from "../../../etcd-files/key-hash.ts";
import type { FairScheduler } from "../../../net/grpc/server/turn-queue.ts";

const MAX_COMPACTION_HASHES = 10;
const MAX_CACHED_HASH_KV_RESULTS = 1024;

/** A store up to this size is hashed whenever a client requests a compaction. */
const MAX_BYTES_TO_HASH_ON_COMPACTION = 16 * 1024 * 1024;

export interface RevisionHash {
  readonly hash: number;
  readonly compactedRevision: Revision;
}

class StoreHashCache {
  readonly cachedHashKvResults = new FifoMap<RevisionHash, Revision>(MAX_CACHED_HASH_KV_RESULTS);
  /** The hashes of recently compacted revisions. A hash is null if it could not be computed. */
  readonly compactionHashes = new FifoMap<Promise<RevisionHash | null>, Revision>(MAX_COMPACTION_HASHES);
}

export class CompactedRevisionHashes {
  readonly #machine: StateReader;
  readonly #scheduler: FairScheduler;
  /**
   * Hashes are kept per store. When a standby loads a copy of its source cluster, it gets a new store with a different
   * history, for which the old hashes are wrong.
   */
  readonly #hashesByStore = new WeakMap<StoreReader, StoreHashCache>();
  #isStopped = false;

  constructor(machine: StateReader, queue: FairScheduler) {
    this.#machine = machine;
    this.#scheduler = queue;
  }

  /** Returns the hash that was saved when the store was compacted to `revision`, or undefined if none is kept. */
  savedHashAt(revision: Revision): Promise<RevisionHash | null> | undefined {
    return this.#hashesOf(this.#machine.store).compactionHashes.get(revision);
  }

  cacheHashKvResult(store: StoreReader, revision: Revision, answer: RevisionHash): void {
    this.#hashesOf(store).cachedHashKvResults.set(revision, answer);
  }

  /**
   * Saves the hash of a revision that is about to be compacted. Uses a cached HashKV result if there is one. A missing
   * hash is computed only if `mayCompute` is true and the store is small.
   */
  saveHashBeforeCompaction(revision: Revision, mayCompute: boolean): void {
    const { store } = this.#machine;
    const { cachedHashKvResults, compactionHashes } = this.#hashesOf(store);
    const answer = cachedHashKvResults.get(revision);
    if (answer?.compactedRevision === store.compactedRevision)
      void compactionHashes.set(revision, Promise.resolve(answer));
    else if (mayCompute && store.usage.liveBytes <= MAX_BYTES_TO_HASH_ON_COMPACTION)
      void compactionHashes.set(revision, this.#computeHash(revision));
  }

  /** Abandons running hash computations. Call it before the store's files are closed. */
  stop(): void {
    this.#isStopped = true;
  }

  /**
   * Hashes the store at a revision. Returns null if a value is damaged, because waiting for the repair would keep the
   * compaction from freeing space.
   */
  async #computeHash(revision: Revision): Promise<RevisionHash | null> {
    const { store } = this.#machine;
    const { compactedRevision } = store;
    const steps: Steps<number | null> = computeEtcdHashKv(this.#machine, revision, store.newWorkBudget());
    const isWanted = (): boolean => !this.#isStopped && this.savedHashAt(revision) !== undefined;
    try {
      let step = steps.next();
      while (step.done !== true) {
        const isDamaged = step.value !== undefined;
        step = await this.#scheduler.run(
          () => (isDamaged || !isWanted() ? steps.return(null) : steps.next()),
          this,
        );
      }
      return step.value === null ? null : { hash: step.value, compactedRevision };
    } catch (error) {
      return nullIfRaftKvError(error);
    }
  }

  #hashesOf(store: StoreReader): StoreHashCache {
    return this.#hashesByStore.getOrInsertComputed(store, () => new StoreHashCache());
  }
}

/** Performance settings that never affect a store's content. The simulator makes them tiny. */
export interface StoreTuning {
  /** A segment ends at this size, or at a 64th of the store if that is more. */
  readonly segmentBytes: number;
  /** How much is appended to a file at once. */
  readonly chunkBytes: number;
  /** How many keys a long operation processes before it yields to the event loop. They take a millisecond or two. */
  readonly stepKeys: number;
  /** The clock for the time limit of a step. Without it, only `stepKeys` limits a step. */
  readonly nowMs?: () => number;
}

export const DEFAULT_TUNING: StoreTuning = {
  segmentBytes: 8 * 1024 * 1024,
  chunkBytes: 256 * 1024,
  stepKeys: 2048,
};

const thresholds = {
  /** The number of versions between two skip pointers in a key's version chain. */
  skipPointerSpacing: 16,
  /** A key gets skip pointers only once a single lookup would create at least this many. */
  minSkipPointers: 4,
  /** The cache of index positions hashes only this many trailing bytes of a key, where keys differ most. */
  hintHashedBytes: 40,
  /** The number of keys assumed to fit in the CPU cache. */
  cachedKeys: 8192,
  /** Deletions run in batches of this size, so that prefetched rows are still in the CPU cache when they are used. */
  deletionBatchKeys: 32,
  /**
   * A watch stops walking version chains after finding this many times `stepKeys` changes, because it must sort them in
   * one step.
   */
  chainChangesPerStepKey: 16,
  /** The capacity of the read-ahead cache: 5 MiB by default. */
  readAheadBlocks: 64,
  /** The history is allocated and freed in arrays of this length. */
  historyArrayChanges: 4096,
  /** The base of the radix sort by revision: a power of 2. */
  revisionRadix: 4096,
  /** Results with more rows than this are prefetched during encoding, because they do not fit in the CPU cache. */
  cachedRows: 4096,
  /** Long keys are compared as strings, in slices of at least this length, which is faster than a loop over their bytes. */
  keyRunBytes: 128,
  /** The Hash RPC prefetches and hashes keys in batches of this size. */
  hashRunKeys: 64,
  /** Below this many values, a sort by value skips ordering its disk reads, and uses a merge sort instead of a radix sort. */
  radixSortValues: 64,
  /** Values are compared in a loop up to this many bytes, and with `Buffer.compare` beyond that. */
  valueLoopBytes: 64,
  /** The size limit of a page of history. The page's last change may exceed it. */
  pageBytes: 1024 * 1024,
  /** A history page skips at most this many unrelated changes, so that it is ready within a second. */
  pageSkippedChanges: 200_000,
  /** A history query for at most this many keys walks their version chains instead of scanning the history. */
  pageChainKeys: 256,
  /** The total size of the child names in a `raftkv du` response. The first child may exceed it. */
  childNameBytes: 1024 * 1024,
  /** The approximate size of a batch in the log feed. */
  feedMarkBytes: 512 * 1024,
  /** A range deletion writes its tombstones in the background if they would fill this fraction of a segment. */
  postponedSegmentShare: 1 / 2,
};

export type Thresholds = Readonly<typeof thresholds>;

/**
 * The sizes at which the store switches algorithms. Unlike StoreTuning, they are the same for all stores of a process. A member never
 * changes them.
 */
export const THRESHOLDS: Thresholds = thresholds;

/** Calls `run` with other thresholds, for the simulator. No store may be used both inside and outside of `run`. */
export function withThresholds<R>(others: Partial<Thresholds>, run: () => R): R {
  const former = { ...thresholds };
  Object.assign(thresholds, others);
  try {
    return run();
  } finally {
    Object.assign(thresholds, former);
  }
}

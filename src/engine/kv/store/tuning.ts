/** Performance settings that never affect a store's content. The simulator makes them tiny. */
export interface StoreTuning {
  /**
   * A segment is sealed when it reaches this size or 1/64 of the store's size, whichever is larger. The threshold never
   * exceeds MAX_SEGMENT_BYTES (segment-set.ts).
   */
  readonly segmentBytes: number;
  /** The size of the write buffers that are appended to a segment's files. */
  readonly chunkBytes: number;
  /** How many keys a long operation processes before it yields to the event loop. The default corresponds to 1 to 2 ms. */
  readonly stepKeys: number;
  /** The clock for the time limit of a step. Without it, only `stepKeys` limits a step. */
  readonly nowMs?: () => number;
}

export const DEFAULT_STORE_TUNING: StoreTuning = {
  segmentBytes: 8 * 1024 * 1024,
  chunkBytes: 256 * 1024,
  stepKeys: 2048,
};

const mutableAlgorithmThresholds = {
  /**
   * A lookup of an old revision leaves shortcuts into the key's version chain (index/skip-pointers.ts), this many
   * versions apart.
   */
  skipPointerSpacing: 16,
  /**
   * A lookup of an old revision walks back through a key's versions, and creates skip pointers for later lookups. If
   * the key has no pointers yet, the new ones are kept only if there are at least this many.
   */
  minSkipPointers: 4,
  /** The number of keys assumed to fit in the CPU cache. */
  cachedKeys: 8192,
  /**
   * A deletion prefetches the metadata of this many keys at a time. The batch is small, so that the metadata is still
   * in the CPU cache when it is used.
   */
  deletionBatchKeys: 32,
  /**
   * A watch can find its changes by walking the version list of each watched key. The changes must then be sorted by
   * revision, and that sort cannot yield. So the walk collects at most this number times `StoreTuning.stepKeys`
   * changes.
   */
  chainChangesPerStepKey: 16,
  /** The number of blocks in the read-ahead cache. With the default block size, they take 5 MiB. */
  readAheadBlocks: 64,
  /** The history is allocated and freed in arrays of this length. */
  historyArrayChanges: 4096,
  /** The base of the radix sort by revision: a power of 2. */
  revisionRadix: 4096,
  /**
   * The number of version table rows assumed to fit in the CPU cache. If a response has more keys than this, the
   * encoder prefetches their rows. If the store has more rows, so does a scan of the index.
   */
  cachedRows: 4096,
  /** Long keys are compared in substrings of at least this many bytes, which is faster than a loop over single bytes. */
  keyRunBytes: 128,
  /** The Hash RPC prefetches and hashes keys in batches of this size. */
  hashRunKeys: 64,
  /**
   * When a Range is sorted by value and has at least this many keys, the values are read in disk order and
   * radix-sorted. Smaller ranges use a plain merge sort.
   */
  radixSortValues: 64,
  /** Values are compared in a loop up to this many bytes, and with `Buffer.compare` beyond that. */
  valueLoopBytes: 64,
  /** The size limit for one page of a history query's results. The last change may take the page over the limit. */
  pageBytes: 1024 * 1024,
  /** A history query ends its page after skipping this many non-matching changes, so that it responds within a second. */
  pageSkippedChanges: 200_000,
  /** A history query for at most this many keys walks their version chains instead of scanning the history. */
  pageChainKeys: 256,
  /** The limit on the total size of the keys and prefixes listed in a `raftkv du` response. At least one is always listed. */
  childNameBytes: 1024 * 1024,
  /** The approximate size of the batches in which applied log entries are streamed to a continuous backup. */
  feedMarkBytes: 512 * 1024,
  /**
   * If a range deletion's tombstones would fill this fraction of a segment, they are written to the segment in the
   * background. The deletion takes effect in memory without waiting for them.
   */
  postponedSegmentShare: 1 / 2,
};

export type AlgorithmThresholds = Readonly<typeof mutableAlgorithmThresholds>;

/**
 * The sizes at which the store switches algorithms. Unlike StoreTuning, they are the same for all stores of a process. A member never
 * changes them.
 */
export const ALGORITHM_THRESHOLDS: AlgorithmThresholds = mutableAlgorithmThresholds;

/** Overrides thresholds while `run` executes, for the simulator. No store may be used both inside and outside of `run`. */
export function withAlgorithmThresholds<R>(others: Partial<AlgorithmThresholds>, run: () => R): R {
  const former = { ...mutableAlgorithmThresholds };
  Object.assign(mutableAlgorithmThresholds, others);
  try {
    return run();
  } finally {
    Object.assign(mutableAlgorithmThresholds, former);
  }
}

/** Sizes that change nothing of what a store contains. The simulator makes them tiny. */
export interface StoreTuning {
  /** A segment ends at this size, or at a 64th of the store if that is more. */
  readonly segmentBytes: number;
  /** How much is appended to a file at once. */
  readonly chunkBytes: number;
  /** How many keys long work handles before it lets the server do other things. That takes a millisecond or two. */
  readonly stepKeys: number;
  /** The clock by which a step ends sooner, if its values are slow to read. Absent: none. */
  readonly nowMs?: () => number;
}

export const DEFAULT_TUNING: StoreTuning = {
  segmentBytes: 8 * 1024 * 1024,
  chunkBytes: 256 * 1024,
  stepKeys: 2048,
};

const thresholds = {
  /** A walk along a chain notes one of so many versions. */
  skipPointerSpacing: 16,
  /** A key gets its first landmarks when a walk has passed so many. */
  minSkipPointers: 4,
  /** A place hint hashes the end of its key, where keys mostly differ. */
  hintHashedBytes: 40,
  /** So many keys stay in the CPU's cache. */
  cachedKeys: 8192,
  /** With more deletions at a time, the CPU has forgotten the first rows when they are used. */
  deletionBatchKeys: 32,
  /** A watch gives up the chains when they have so many changes for each key of a step, because those are sorted at once. */
  chainChangesPerStepKey: 16,
  /** The blocks take 5 MiB. */
  readAheadBlocks: 64,
  /** The history is allocated and freed in arrays of this length. */
  historyArrayChanges: 4096,
  /** The base of the radix sort by revision: a power of 2. */
  revisionRadix: 4096,
  /** The rows of a longer result have left the CPU's cache when they are encoded. */
  cachedRows: 4096,
  /** From this length on, making a string of stored bytes and comparing that is faster than a loop. */
  keyRunBytes: 128,
  /** The rows of so many keys are fetched and hashed together. */
  hashRunKeys: 64,
  /** A sort reads fewer values in any order, and merges them at once. */
  radixSortValues: 64,
  /** Shorter parts of values are compared in a loop, longer ones by the runtime. */
  valueLoopBytes: 64,
  /** A page of changes ends with the change that reaches this size. */
  pageBytes: 1024 * 1024,
  /** A page looks at so many changes of other keys at most, so that it is ready within a second. */
  pageSkippedChanges: 200_000,
  /** A range with at most so many keys is read along their versions, however long the history is. */
  pageChainKeys: 256,
  /** The limit for the names in an answer about sizes. The first child may have more. */
  childNameBytes: 1024 * 1024,
  /** A batch of the log feed ends at a mark, so this is about its size. */
  feedMarkBytes: 512 * 1024,
  /** A deletion postpones its records if they fill this share of a segment. */
  postponedSegmentShare: 1 / 2,
};

export type Thresholds = Readonly<typeof thresholds>;

/**
 * The sizes at which the store changes its method. Unlike StoreTuning, they are the same for all stores of a process. A member never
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

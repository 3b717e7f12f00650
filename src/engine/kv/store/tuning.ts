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

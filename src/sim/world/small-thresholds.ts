import type { AlgorithmThresholds } from "../../engine/kv/store/tuning.ts";

/** Thresholds so low that the few keys of a simulated store exercise the code paths for large data. */
export const LOWERED_ALGORITHM_THRESHOLDS: AlgorithmThresholds = {
  skipPointerSpacing: 2,
  minSkipPointers: 1,
  cachedKeys: 4,
  deletionBatchKeys: 2,
  chainChangesPerStepKey: 2,
  readAheadBlocks: 2,
  historyArrayChanges: 8,
  revisionRadix: 4,
  cachedRows: 2,
  keyRunBytes: 2,
  hashRunKeys: 3,
  radixSortValues: 3,
  valueLoopBytes: 2,
  pageBytes: 1000,
  pageSkippedChanges: 20,
  pageChainKeys: 4,
  childNameBytes: 40,
  feedMarkBytes: 300,
  postponedSegmentShare: 0.0001,
};

/**
 * In three of five seeds, the thresholds in `src/engine/kv/store/tuning.ts` are tiny, so that skip pointers, postponed
 * deletions, radix sorts and the like run on a few keys. So are those in `src/base/load-thresholds.ts`: the windows of
 * connections, and the batches of forwarded writes and of lease timers. Add a new threshold to one of these files, and
 * the compiler asks for its value in this file.
 */
import { withLoadThresholds, type LoadThresholds } from "../../base/load-thresholds.ts";
import { withAlgorithmThresholds, type AlgorithmThresholds } from "../../engine/kv/store/tuning.ts";

/** Thresholds so low that the few keys of a simulated store exercise the code paths for large data. */
const LOWERED_ALGORITHM_THRESHOLDS: AlgorithmThresholds = {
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

/** A connection always begins with the protocol's window of 64 KiB. A smaller one applies once that is used up. */
const LOWERED_LOAD_THRESHOLDS: LoadThresholds = {
  clientConnectionWindowBytes: 65_535,
  trustedConnectionWindowBytes: 16 * 1024,
  windowUpdateBytes: 1000,
  forwardBatchWrites: 3,
  forwardBatchBytes: 2000,
  minWritesPerPipelinedForward: 2,
  leaseTimersPerBatch: 2,
};

export function withSmallThresholds<R>(run: () => R): R {
  return withAlgorithmThresholds(LOWERED_ALGORITHM_THRESHOLDS, () =>
    withLoadThresholds(LOWERED_LOAD_THRESHOLDS, run),
  );
}

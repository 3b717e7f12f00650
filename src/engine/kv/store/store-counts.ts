/** Per-process operation counters for metrics. They are not part of the replicated state. */
export class StoreOperationCounts {
  puts = 0;
  /** The total size of the keys and values put. */
  totalBytesPut = 0;
  deletes = 0;
  rangeReads = 0;
  /** Counts only transactions with more than one operation. */
  multiOperationTxnCount = 0;
  /** The number of changes that compaction has removed from the history. */
  compactedChanges = 0;
}

/** What the stores of a process have done. Only metrics read this: it is no part of the state. */
export class StoreCounts {
  puts = 0;
  /** Of keys and values. */
  putBytes = 0;
  deletes = 0;
  ranges = 0;
  /** Those with more than one operation. */
  transactions = 0;
  /** Changes that have left the history. */
  compactedChanges = 0;
  /** The size of the values that puts have kept. Each is read and written again. */
  copiedBytes = 0;
}

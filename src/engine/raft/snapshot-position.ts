import type { LogIndex, Term } from "./entry.ts";

/** Identifies a log entry. A snapshot's position is that of the last entry that it covers (Raft §7). */
export interface LogPosition {
  /** lastIncludedIndex of Raft figure 13. */
  readonly index: LogIndex;
  /** For a snapshot, this is lastIncludedTerm of Raft figure 13. */
  readonly term: Term;
}

/** The position before the first entry, where every server starts with an empty state. */
export const LOG_ORIGIN: LogPosition = { index: 0, term: 0 };

/** Returns whether a log that ends at `end` is less up to date than one that ends at `other` (Raft §5.4.1). */
export function isLessUpToDate(end: LogPosition, other: LogPosition): boolean {
  return (end.term - other.term || end.index - other.index) < 0;
}

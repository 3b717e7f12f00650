import type { LogIndex, Term } from "./entry.ts";

/** The last entry that a snapshot replaces (Raft §7). The snapshot holds the state after this entry. */
export interface SnapshotPosition {
  /** lastIncludedIndex of Raft figure 13. */
  readonly index: LogIndex;
  /** lastIncludedTerm. */
  readonly term: Term;
}

/** The position before the first entry, where every server starts with an empty state. */
export const ORIGIN: SnapshotPosition = { index: 0, term: 0 };

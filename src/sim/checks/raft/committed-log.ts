import type { Entry, LogIndex, Term } from "../../../engine/raft/entry.ts";

/** Every entry that any server has committed, in log order. Unlike the servers' logs, this one is never compacted. */
export class CommittedLog {
  readonly #entries: Entry[] = [];
  /** For each entry, the term in which it was committed. These terms never fall. */
  readonly #commitTerms: Term[] = [];

  /** Appends the next committed entry. `term` is the current term of the server that committed it. */
  add(entry: Entry, term: Term): void {
    this.#entries.push(entry);
    this.#commitTerms.push(term);
  }

  get lastIndex(): LogIndex {
    return this.#entries.length;
  }

  entryAt(index: LogIndex): Entry | undefined {
    return this.#entries[index - 1];
  }

  /** Returns the term of the committed entry at `index`, or undefined if there is none. */
  termAt(index: LogIndex): Term | undefined {
    return this.#entries[index - 1]?.term;
  }

  /**
   * Returns a prefix of the committed log, up to but excluding the first entry that was committed during `term` or
   * later. What counts is the committing server's term, not the entry's own term.
   */
  entriesCommittedBeforeTerm(term: Term): readonly Entry[] {
    const end = this.#commitTerms.findIndex((committedIn) => committedIn >= term);
    return end < 0 ? this.#entries : this.#entries.slice(0, end);
  }
}

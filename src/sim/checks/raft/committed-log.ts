import type { Entry, LogIndex, Term } from "../../../engine/raft/entry.ts";

/** Every entry that some server has committed, in log order, also those that all servers have discarded since. */
export class CommittedLog {
  readonly #entries: Entry[] = [];
  /** For each entry, the term in which it was committed. These terms never fall. */
  readonly #commitTerms: Term[] = [];

  /** Adds the next entry. A server in `term` has committed it. */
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

  /** Returns the term of a committed entry; undefined if nothing is committed at `index`, or if it is 0. */
  termAt(index: LogIndex): Term | undefined {
    return this.#entries[index - 1]?.term;
  }

  /** Returns the entries that were committed before any server committed in `term` or later. */
  committedBefore(term: Term): readonly Entry[] {
    const end = this.#commitTerms.findIndex((committedIn) => committedIn >= term);
    return end < 0 ? this.#entries : this.#entries.slice(0, end);
  }
}

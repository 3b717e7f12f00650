import { assert, AssertionError, defined } from "../../base/assert.ts";
import { firstWhere } from "../../base/bisect.ts";
import { EntryList } from "./entry-list.ts";
import { entryByteLength, type Entry, type LogIndex, type Term } from "./entry.ts";
import type { SnapshotPosition } from "./snapshot-position.ts";

/**
 * One server's replicated log in memory: entries base.index + 1 to lastIndex, contiguous, with terms that never fall.
 * Entries up to the base were discarded, because a snapshot replaces them (Raft §7).
 */
export class Log {
  #base: SnapshotPosition;
  #lastIndex: LogIndex;
  #lastTerm: Term;
  #entries = new EntryList();

  /** `entries` follow `base`. */
  constructor(base: SnapshotPosition, entries: readonly Entry[]) {
    this.#base = base;
    this.#lastIndex = base.index;
    this.#lastTerm = base.term;
    this.append(entries);
  }

  /** The last discarded entry, or ORIGIN. */
  get base(): SnapshotPosition {
    return this.#base;
  }

  /** The index of the last entry. Without entries, that of the base. */
  get lastIndex(): LogIndex {
    return this.#lastIndex;
  }

  /** The term of the last entry. Without entries, that of the base. */
  get lastTerm(): Term {
    return this.#lastTerm;
  }

  /** Returns the term at `index`; 0 at index 0; null where it is unknown, below the base and after the last entry. */
  termAt(index: LogIndex): Term | null {
    if (index === 0) return 0;
    if (index === this.#base.index) return this.#base.term;
    return index > this.#base.index && index <= this.#lastIndex ? this.#entries.get(index).term : null;
  }

  /**
   * Returns whether this log has an entry of that term at that index. Below the base the terms are forgotten, but
   * everything there is committed, so any leader's log matches.
   */
  matches({ index, term }: SnapshotPosition): boolean {
    const knownTerm = this.termAt(index);
    return knownTerm === term || (knownTerm === null && index < this.#base.index);
  }

  /** Returns an entry after the base. */
  entryAt(index: LogIndex): Entry {
    const { index: base } = this.#base;
    if (index > base && index <= this.#lastIndex) return this.#entries.get(index);
    throw new AssertionError(`no entry ${index} in a log of ${base + 1}..${this.#lastIndex}`);
  }

  /**
   * Returns the entries from `from` on that fit both limits, but at least one if there is any. `from` must be after the
   * base.
   */
  slice(from: LogIndex, maxEntries: number, maxBytes: number): readonly Entry[] {
    const first = this.#base.index + 1;
    if (from < first) throw new AssertionError(`entry ${from} of a log that begins at ${first}`);
    const last = Math.min(this.#lastIndex, from + maxEntries - 1);
    const entries: Entry[] = [];
    let bytes = 0;
    for (let index = from; index <= last; index++) {
      const entry = this.#entries.get(index);
      bytes += entryByteLength(entry);
      if (bytes > maxBytes && index > from) break;
      entries.push(entry);
    }
    return entries;
  }

  /** Adds entries that follow the last one. */
  append(entries: readonly Entry[]): void {
    for (const entry of entries) {
      if (entry.index !== this.#lastIndex + 1)
        throw new AssertionError(`entry ${entry.index} does not follow ${this.#lastIndex}`);
      if (entry.term < this.#lastTerm)
        throw new AssertionError(`entry ${entry.index}: term ${entry.term} after ${this.#lastTerm}`);
      this.#entries.push(entry);
      this.#lastIndex = entry.index;
      this.#lastTerm = entry.term;
    }
  }

  /** Removes the entry at `from` and all after it. */
  truncate(from: LogIndex): void {
    assert(from > this.#base.index && from <= this.lastIndex, `cannot truncate ${from} of ${this.lastIndex}`);
    this.#lastTerm = defined(this.termAt(from - 1), "an entry within the log");
    this.#lastIndex = from - 1;
    this.#entries.removeFrom(from);
  }

  /** Discards the entries up to `through`, which becomes the base. */
  compact(through: LogIndex): void {
    const { index } = this.#base;
    assert(through >= index && through <= this.lastIndex, `cannot compact ${through} of ${this.lastIndex}`);
    const term = defined(this.termAt(through), "an entry within the log");
    this.#entries.removeBefore(through + 1);
    this.#base = { index: through, term };
  }

  /** Discards all entries and continues after `base`. */
  reset(base: SnapshotPosition): void {
    this.#base = base;
    this.#lastIndex = base.index;
    this.#lastTerm = base.term;
    this.#entries = new EntryList();
  }

  /** Returns whether a log that ends with this entry is at least as up-to-date as this one (Raft §5.4.1). */
  isUpToDate(lastIndex: LogIndex, lastTerm: Term): boolean {
    return lastTerm > this.lastTerm || (lastTerm === this.lastTerm && lastIndex >= this.lastIndex);
  }

  /** Returns the first index after the base whose term is at least `term`, or lastIndex + 1. */
  firstIndexOfTerm(term: Term): LogIndex {
    return firstWhere(this.#base.index + 1, this.#lastIndex + 1, (index) => this.entryAt(index).term >= term);
  }
}

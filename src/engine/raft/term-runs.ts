import { assert, AssertionError, requireDefined } from "../../base/assert.ts";
import { binarySearchFirst } from "../../base/bisect.ts";
import type { LogIndex, Term } from "./entry.ts";
import type { LogPosition } from "./snapshot-position.ts";

/** The terms of successive entries. It stores only where each term begins, so its size does not grow with the entries. */
export class TermsByLogIndex {
  #base: LogPosition;
  #lastIndex: LogIndex;
  #lastTerm: Term;
  /** The position at which each term begins, in ascending order. The term of `#base` is not listed. */
  #termStarts: LogPosition[] = [];

  /** `base` is the position just before the first entry. */
  constructor(base: LogPosition) {
    this.#base = base;
    this.#lastIndex = base.index;
    this.#lastTerm = base.term;
  }

  get base(): LogPosition {
    return this.#base;
  }

  /** The index of the last entry, or of the base if there are no entries. */
  get lastIndex(): LogIndex {
    return this.#lastIndex;
  }

  /** The term of the last entry. If there are no entries, it is the term of the last compacted entry (`#base`). */
  get lastTerm(): Term {
    return this.#lastTerm;
  }

  /**
   * Returns the term at `index`, or null if `index` is out of range. The range runs from `#base`, the position just
   * before the first entry, to the last entry.
   */
  termAt(index: LogIndex): Term | null {
    if (index < this.#base.index || index > this.#lastIndex) return null;
    return index >= (this.#termStarts.at(-1)?.index ?? 0) ? this.#lastTerm : this.#searchForTermAt(index);
  }

  #searchForTermAt(index: LogIndex): Term {
    const starts = this.#termStarts;
    const later = binarySearchFirst(0, starts.length, (at) => (starts[at]?.index ?? 0) > index);
    return (starts[later - 1] ?? this.#base).term;
  }

  /** Returns the first index after the base whose term is at least `term`, or lastIndex + 1. */
  firstIndexWithTermAtLeast(term: Term): LogIndex {
    if (term <= this.#base.term) return this.#base.index + 1;
    return this.#termStarts.find((start) => start.term >= term)?.index ?? this.#lastIndex + 1;
  }

  /** Adds the entry that follows the last one. */
  append(index: LogIndex, term: Term): void {
    if (index !== this.#lastIndex + 1)
      throw new AssertionError(`entry ${index} does not follow ${this.#lastIndex}`);
    if (term < this.#lastTerm)
      throw new AssertionError(`entry ${index}: term ${term} after ${this.#lastTerm}`);
    if (term > this.#lastTerm) this.#termStarts.push({ index, term });
    this.#lastIndex = index;
    this.#lastTerm = term;
  }

  /** Appends the terms of `next`, which must begin right after this object's last entry. */
  extend(next: TermsByLogIndex): void {
    const { index, term } = next.base;
    assert(index === this.#lastIndex && term === this.#lastTerm, "the terms follow the last entry");
    this.#termStarts = this.#termStarts.concat(next.#termStarts);
    this.#lastIndex = next.lastIndex;
    this.#lastTerm = next.lastTerm;
  }

  /** Removes the entry at `from` and all after it. */
  removeFrom(from: LogIndex): void {
    assert(
      from > this.#base.index && from <= this.#lastIndex,
      `cannot truncate ${from} of ${this.#lastIndex}`,
    );
    this.#lastTerm = requireDefined(this.termAt(from - 1), "an entry within the log");
    this.#lastIndex = from - 1;
    this.#termStarts = this.#termStarts.filter(({ index }) => index < from);
  }

  /** Forgets the entries up to `through`, which becomes the base. */
  compact(through: LogIndex): void {
    const term = requireDefined(this.termAt(through), `cannot compact ${through} of ${this.#lastIndex}`);
    this.#base = { index: through, term };
    this.#termStarts = this.#termStarts.filter(({ index }) => index > through);
  }
}

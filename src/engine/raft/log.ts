import { assert, AssertionError } from "../../base/assert.ts";
import { entryByteLength, sliceEntriesWithinLimits, type Entry, type LogIndex, type Term } from "./entry.ts";
import { termsOf, type SavedLog } from "./persistent-state.ts";
import type { LogPosition } from "./snapshot-position.ts";
import { TermsByLogIndex } from "./term-runs.ts";

/** The memory overhead of an entry, excluding its command. */
export const ENTRY_MEMORY_OVERHEAD_BYTES = 400;

/**
 * One server's Raft log, with the entries from base.index + 1 to lastIndex. `base` is the last entry that was compacted
 * into a snapshot (Raft §7).
 *
 * The terms of all entries are in memory, but only the newest entries themselves are cached. Older ones are fetched
 * from disk (fetches.ts).
 *
 *   base       firstCachedIndex    #lastEvictableIndex                 lastIndex
 *     | only on disk | cached and on disk | cached; unapplied or not durable |
 */
export class Log {
  #terms: TermsByLogIndex;
  #cachedEntries: Entry[];
  /** The last entry that is applied and durable, and so may be evicted from memory. */
  #lastEvictableIndex: LogIndex;
  /** The memory used by the entries up to `#lastEvictableIndex`. */
  #evictableBytes = 0;

  constructor(saved: SavedLog) {
    this.#terms = termsOf(saved);
    this.#cachedEntries = [...saved.entries];
    this.#lastEvictableIndex = this.firstCachedIndex - 1;
  }

  /** The position of the last compacted entry, or LOG_ORIGIN if nothing has been compacted. */
  get base(): LogPosition {
    return this.#terms.base;
  }

  /** The index of the last entry. For an empty log, it is the index of the last compacted entry (`base`). */
  get lastIndex(): LogIndex {
    return this.#terms.lastIndex;
  }

  /** The term of the last entry. For an empty log, it is the term of the last compacted entry (`base`). */
  get lastTerm(): Term {
    return this.#terms.lastTerm;
  }

  /** The first entry in memory; lastIndex + 1 if there is none. */
  get firstCachedIndex(): LogIndex {
    return this.#terms.lastIndex + 1 - this.#cachedEntries.length;
  }

  /** The memory used by entries that may be evicted. */
  get evictableBytes(): number {
    return this.#evictableBytes;
  }

  /**
   * Returns the term of the entry at `index`, or null if the index is before `base` or after the last entry. Index 0
   * has term 0.
   */
  termAt(index: LogIndex): Term | null {
    return index === 0 ? 0 : this.#terms.termAt(index);
  }

  /**
   * Returns whether this log has an entry with the given index and term. Compacted entries before `base` always count
   * as matching: they are committed, so every leader has the same ones.
   */
  matchesOrIsCompacted({ index, term }: LogPosition): boolean {
    const knownTerm = this.termAt(index);
    return knownTerm === term || (knownTerm === null && index < this.base.index);
  }

  /** Returns an entry, which must be in memory. */
  entryAt(index: LogIndex): Entry {
    const entry = this.#cachedEntries[index - this.firstCachedIndex];
    if (entry !== undefined) return entry;
    throw new AssertionError(`no entry ${index} in a window of ${this.firstCachedIndex}..${this.lastIndex}`);
  }

  /**
   * Returns as many entries from index `from` as fit both limits. The first entry is included even if it exceeds
   * `maxBytes`. `from` must be at least `firstCachedIndex`.
   */
  slice(from: LogIndex, maxEntries: number, maxBytes: number): readonly Entry[] {
    const first = this.firstCachedIndex;
    if (from < first) throw new AssertionError(`entry ${from} of a window that begins at ${first}`);
    return sliceEntriesWithinLimits(this.#cachedEntries, from - first, maxEntries, maxBytes);
  }

  /** Adds entries that follow the last one. */
  append(entries: readonly Entry[]): void {
    for (const entry of entries) {
      this.#terms.append(entry.index, entry.term);
      this.#cachedEntries.push(entry);
    }
  }

  /** Removes the entry at `from` and all after it. */
  truncate(from: LogIndex): void {
    assert(from > this.#lastEvictableIndex, `cannot truncate ${from}, which is committed`);
    const kept = from - this.firstCachedIndex;
    this.#terms.removeFrom(from);
    this.#cachedEntries.length = kept;
  }

  /** Records that the entries up to `through` are applied and durable, so that they may be evicted from memory. */
  markEvictable(through: LogIndex): void {
    for (; this.#lastEvictableIndex < through; this.#lastEvictableIndex += 1)
      this.#evictableBytes += memoryBytesOf(this.entryAt(this.#lastEvictableIndex + 1));
  }

  /**
   * Evicts applied, durable entries up to `through` from memory, oldest first, until the remaining evictable ones take
   * at most `maxBytes`.
   */
  evictFromCache(through: LogIndex, maxBytes: number): void {
    const first = this.firstCachedIndex;
    let index = first;
    for (; index <= through && this.#evictableBytes > maxBytes; index += 1)
      this.#evictableBytes -= memoryBytesOf(this.entryAt(index));
    this.#cachedEntries.splice(0, index - first);
  }

  /** Discards the entries up to and including `through`. */
  compact(through: LogIndex): void {
    this.#terms.compact(through);
    this.markEvictable(through);
    this.evictFromCache(through, 0);
  }

  /** Discards all entries. The next appended entry gets the index `base.index + 1`. */
  reset(base: LogPosition): void {
    this.#terms = new TermsByLogIndex(base);
    this.#cachedEntries = [];
    this.#lastEvictableIndex = base.index;
    this.#evictableBytes = 0;
  }

  /**
   * Returns whether a candidate's log, which ends at `lastIndex` and `lastTerm`, is at least as up to date as this log
   * (Raft §5.4.1).
   */
  isCandidateLogUpToDate(lastIndex: LogIndex, lastTerm: Term): boolean {
    return lastTerm > this.lastTerm || (lastTerm === this.lastTerm && lastIndex >= this.lastIndex);
  }

  /** Returns the index of the first uncompacted entry whose term is at least `term`, or lastIndex + 1 if there is none. */
  firstIndexWithTermAtLeast(term: Term): LogIndex {
    return this.#terms.firstIndexWithTermAtLeast(term);
  }
}

function memoryBytesOf(entry: Entry): number {
  return ENTRY_MEMORY_OVERHEAD_BYTES + entryByteLength(entry);
}

/**
 * Counts load per key in bounded memory. A full table merges keys with little load into a row for their common prefix,
 * so no load is lost.
 */
import type { ByteString } from "../../base/byte-string.ts";
import type { LoadFigures } from "../../net/wire/wire.ts";
import { LoadCounters, totalLoadOf } from "./load-counters.ts";

const MAX_ROWS = 1024;
const ROWS_AFTER_SHRINK = 256;
const TRUNCATE_PREFIX_AT_BYTES = 128;

export interface PrefixRow {
  readonly prefix: ByteString;
  readonly load: LoadCounters;
}

export class PrefixLoadTable {
  /** Whether rows have been merged, so that some of a key's load may be listed under a shorter prefix. */
  hasMergedRows = false;
  #rows = new Map<ByteString, PrefixRow>();

  add(key: ByteString, load: LoadFigures, times = 1): void {
    const cut = key.length > TRUNCATE_PREFIX_AT_BYTES ? key.slice(0, TRUNCATE_PREFIX_AT_BYTES) : key;
    let row = this.#rows.get(cut);
    if (row === undefined) {
      if (this.#rows.size >= MAX_ROWS) this.shrink(ROWS_AFTER_SHRINK);
      row = this.#rows.get(cut) ?? { prefix: cut === key ? key : copyString(cut), load: new LoadCounters() };
      this.#rows.set(row.prefix, row);
    }
    row.load.add(load, times);
  }

  addAll(other: PrefixLoadTable): void {
    for (const { prefix, load } of other.#rows.values()) this.add(prefix, load);
    this.hasMergedRows ||= other.hasMergedRows;
  }

  /** Returns the rows, sorted by prefix. */
  rows(): readonly PrefixRow[] {
    return [...this.#rows.values()].toSorted((a, b) => (a.prefix < b.prefix ? -1 : 1));
  }

  /**
   * Merges cheap rows by common prefix. At most `count` rows remain, each with at least 1/`count` of the table's total
   * cost, plus one row for the remainder.
   */
  shrink(count: number): void {
    if (this.#rows.size <= count) return;
    const rows = this.rows();
    const least = Math.max(Number.MIN_VALUE, totalLoadOf(rows).cost / count);
    const kept = new Map<ByteString, PrefixRow>();
    /**
     * Merges the rows from `start` to `end` by common prefix. A row whose cost reaches `least` is added to `kept`.
     * Returns the sum of the other rows, which the caller merges into a shorter prefix.
     */
    const fold = (start: number, end: number): PrefixRow | null => {
      let row = rows[start] ?? null;
      if (row !== null && end - start > 1) {
        const length = commonKeyPrefixLength(row.prefix, rows[end - 1]?.prefix ?? "");
        const rest = { prefix: row.prefix.slice(0, length), load: new LoadCounters() };
        for (let from = start, to = start + 1; from < end; from = to++) {
          const byte = rows[from]?.prefix.charCodeAt(length);
          while (to < end && rows[to]?.prefix.charCodeAt(length) === byte) to++;
          // A row whose key is the common prefix itself has no next byte. Add it directly to `rest`, the row for that
          // prefix.
          const light = Number.isNaN(byte) ? (rows[from] ?? null) : fold(from, to);
          if (light !== null) rest.load.add(light.load);
        }
        row = rest;
      }
      if (row === null || row.load.cost < least) return row;
      kept.set(row.prefix, row);
      return null;
    };
    const rest = fold(0, rows.length);
    if (rest !== null && rest.load.cost > 0) kept.set(rest.prefix, rest);
    this.#rows = kept;
    this.hasMergedRows = true;
  }
}

export function commonKeyPrefixLength(a: ByteString, b: ByteString): number {
  let length = 0;
  while (length < a.length && a.charCodeAt(length) === b.charCodeAt(length)) length++;
  return length;
}

/** Returns a copy. A slice would keep the whole of a long key in memory. */
export function copyString(text: ByteString): ByteString {
  return Buffer.from(text, "latin1").toString("latin1");
}

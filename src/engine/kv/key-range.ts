import type { ByteString } from "../../base/byte-string.ts";

/** The half-open key range [`start`, `end`), in byte order. */
export interface KeyRange {
  readonly start: ByteString;
  /** The exclusive end, or null for an unbounded range. */
  readonly end: ByteString | null;
}

/**
 * A range that holds exactly one key. It is a class so that `instanceof` can detect it without inspecting `end`. `end`
 * is a lazily concatenated string, and reading its characters would allocate a copy.
 */
class SingleKeyRange implements KeyRange {
  readonly start: ByteString;
  readonly end: ByteString;

  constructor(key: ByteString) {
    this.start = key;
    this.end = `${key}\0`;
  }
}

export function singleKeyRange(key: ByteString): KeyRange {
  return new SingleKeyRange(key);
}

export function prefixKeyRange(prefix: ByteString): KeyRange {
  // 0xff cannot be incremented, so drop trailing 0xff bytes and increment the byte before them.
  // Use a loop, because the regular expression /\xff+$/ can take quadratic time.
  let last = prefix.length - 1;
  while (last >= 0 && prefix.charCodeAt(last) === 0xff) last -= 1;
  if (last < 0) return { start: prefix, end: null };
  return { start: prefix, end: prefix.slice(0, last) + String.fromCharCode(prefix.charCodeAt(last) + 1) };
}

/** Returns the only key of the range; null if it may contain several. */
export function onlyKeyOf(range: KeyRange): ByteString | null {
  if (range instanceof SingleKeyRange) return range.start;
  const { start, end } = range;
  return end?.length === start.length + 1 && end.endsWith("\0") && end.startsWith(start) ? start : null;
}

export function isInRange(key: ByteString, { start, end }: KeyRange): boolean {
  return key >= start && (end === null || key < end);
}

export function isEmptyRange({ start, end }: KeyRange): boolean {
  return end !== null && end <= start;
}

/** Returns the keys that are in both ranges. The result may be empty. */
export function intersection(a: KeyRange, b: KeyRange): KeyRange {
  const end = a.end === null || (b.end !== null && b.end < a.end) ? b.end : a.end;
  return { start: a.start > b.start ? a.start : b.start, end };
}

/** Finds the content of a segment's file among the copies that the members have. The checkpoint's checksum decides. */
import { crc32 } from "node:zlib";
import type { FileSum } from "../../kv/store/value-segment.ts";

/** Two copies that differ in more places are not combined: each place doubles the work, and the chance of a wrong match. */
const MAX_PLACES = 6;
/** Differences that are closer count as one place. */
const NEARBY_BYTES = 8;

export function hasSum(bytes: Buffer, { size, checksum }: FileSum): boolean {
  return bytes.length === size && crc32(bytes) === checksum;
}

/** Resolves to the first copy that is intact, or to a combination of two that are damaged in different places; null if there is none. */
export async function intactCopy(
  sum: FileSum,
  readers: readonly (() => Promise<Buffer>)[],
): Promise<Buffer | null> {
  const copies: Buffer[] = [];
  for (const read of readers) {
    const copy = await read();
    if (hasSum(copy, sum)) return copy;
    copies.push(copy);
  }
  for (const base of copies.filter(({ length }) => length === sum.size)) {
    for (const other of copies) {
      const combined = other === base ? null : combine(base, other, sum);
      if (combined !== null) return combined;
    }
  }
  return null;
}

function combine(base: Buffer, other: Buffer, sum: FileSum): Buffer | null {
  const places: { start: number; end: number }[] = [];
  for (let at = 0; at < other.length; at++) {
    if (base[at] === other[at]) continue;
    const last = places.at(-1);
    if (last !== undefined && at < last.end + NEARBY_BYTES) last.end = at + 1;
    else if (places.push({ start: at, end: at + 1 }) > MAX_PLACES) return null;
  }
  const combined = Buffer.from(base);
  for (let choice = 1; choice < 2 ** places.length; choice++) {
    for (const [bit, { start, end }] of places.entries())
      ((choice >> bit) & 1 ? other : base).copy(combined, start, start, end);
    if (hasSum(combined, sum)) return combined;
  }
  return null;
}

/** Finds the content of a segment's file among the copies that the members have. The checkpoint's checksum decides. */
import { crc32 } from "node:zlib";
import type { SizeAndChecksum } from "../../kv/store/value-segment.ts";

/** Copies that differ in more ranges than this are not combined: each range doubles the work and the chance of a false match. */
const MAX_DIFF_RANGES = 6;
/** Differences closer than this count as one range, and so do those in one run of zeros, such as a lost block. */
const DIFF_MERGE_DISTANCE_BYTES = 8;

/** A byte range in which two copies differ. */
interface DiffRange {
  readonly start: number;
  end: number;
}

export function matchesSizeAndChecksum(bytes: Buffer, { size, checksum }: SizeAndChecksum): boolean {
  return bytes.length === size && crc32(bytes) === checksum;
}

/** Resolves to the first copy that is intact, or to a combination of two that are damaged in different places; null if there is none. */
export async function findOrMergeIntactCopy(
  sum: SizeAndChecksum,
  readers: readonly (() => Promise<Buffer>)[],
): Promise<Buffer | null> {
  const copies: Buffer[] = [];
  for (const read of readers) {
    const copy = await read();
    if (matchesSizeAndChecksum(copy, sum)) return copy;
    copies.push(copy);
  }
  for (const base of copies.filter(({ length }) => length === sum.size)) {
    for (const other of copies) {
      const combined =
        other === base ? null : (mergeDamagedCopies(base, other, sum) ?? fillZeros(base, other, sum));
      if (combined !== null) return combined;
    }
  }
  return null;
}

/** Returns whether the difference at `at` extends the preceding range. */
function extendsRange({ end }: DiffRange, at: number, base: Buffer, other: Buffer): boolean {
  if (at < end + DIFF_MERGE_DISTANCE_BYTES) return true;
  return [base, other].some((copy) => copy.subarray(end - 1, at + 1).every((byte) => byte === 0));
}

/** Fills the zero bytes of `base` from `other`, which repairs any number of lost blocks. Returns null if the checksum fails. */
function fillZeros(base: Buffer, other: Buffer, sum: SizeAndChecksum): Buffer | null {
  const filled = Buffer.from(base);
  for (let at = 0; at < other.length; at++) if (base[at] === 0) filled[at] = other[at] ?? 0;
  return matchesSizeAndChecksum(filled, sum) ? filled : null;
}

function mergeDamagedCopies(base: Buffer, other: Buffer, sum: SizeAndChecksum): Buffer | null {
  const ranges: DiffRange[] = [];
  for (let at = 0; at < other.length; at++) {
    if (base[at] === other[at]) continue;
    const last = ranges.at(-1);
    if (last !== undefined && extendsRange(last, at, base, other)) last.end = at + 1;
    else if (ranges.push({ start: at, end: at + 1 }) > MAX_DIFF_RANGES) return null;
  }
  const combined = Buffer.from(base);
  for (let choice = 1; choice < 2 ** ranges.length; choice++) {
    for (const [bit, { start, end }] of ranges.entries())
      ((choice >> bit) & 1 ? other : base).copy(combined, start, start, end);
    if (matchesSizeAndChecksum(combined, sum)) return combined;
  }
  return null;
}

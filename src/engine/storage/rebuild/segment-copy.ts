/** Recovers a segment file from the members' copies of it. The result is verified against the checksum in the checkpoint. */
import { crc32 } from "node:zlib";
import type { SizeAndChecksum } from "../../kv/store/value-segment.ts";

/**
 * `mergeDamagedCopies` gives up if two copies differ in more than this many ranges. Each range doubles the number of
 * combinations to try. That also doubles the chance that a wrong one passes the checksum.
 */
const MAX_DIFF_RANGES = 6;
/** When two copies of a file are compared, differences that are closer together than this are merged into one range. */
const MIN_BYTES_BETWEEN_DIFF_RANGES = 8;

/** A byte range in which two copies differ. */
interface DifferingByteRange {
  readonly start: number;
  end: number;
}

export function matchesSizeAndChecksum(bytes: Buffer, { size, checksum }: SizeAndChecksum): boolean {
  return bytes.length === size && crc32(bytes) === checksum;
}

/**
 * Resolves to the first intact copy of a file. If all are damaged, tries to merge two copies that are damaged in
 * different places. Resolves to null if that fails too.
 */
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
        other === base ? null : (mergeDamagedCopies(base, other, sum) ?? repairZeroedBytes(base, other, sum));
      if (combined !== null) return combined;
    }
  }
  return null;
}

/**
 * Returns whether the differing byte at `at` belongs to the preceding range. It does if it is close to the range, or if
 * one copy has only zeros in between, as in a lost block.
 */
function belongsToPrecedingRange(
  { end }: DifferingByteRange,
  at: number,
  base: Buffer,
  other: Buffer,
): boolean {
  if (at < end + MIN_BYTES_BETWEEN_DIFF_RANGES) return true;
  return [base, other].some((copy) => copy.subarray(end - 1, at + 1).every((byte) => byte === 0));
}

/**
 * A lost disk block reads as zeros. Replacing every zero byte of `base` with the byte from `other` repairs all those
 * blocks at once. Returns null if the result fails the checksum.
 */
function repairZeroedBytes(base: Buffer, other: Buffer, sum: SizeAndChecksum): Buffer | null {
  const filled = Buffer.from(base);
  for (let at = 0; at < other.length; at++) if (base[at] === 0) filled[at] = other[at] ?? 0;
  return matchesSizeAndChecksum(filled, sum) ? filled : null;
}

function mergeDamagedCopies(base: Buffer, other: Buffer, sum: SizeAndChecksum): Buffer | null {
  const ranges: DifferingByteRange[] = [];
  for (let at = 0; at < other.length; at++) {
    if (base[at] === other[at]) continue;
    const last = ranges.at(-1);
    if (last !== undefined && belongsToPrecedingRange(last, at, base, other)) last.end = at + 1;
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

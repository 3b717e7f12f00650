/** Makes an intact snapshot file of damaged ones. The checksum in its last line decides, when the result is loaded. */
import { crc32 } from "node:zlib";
import { encodeEnd } from "../snapshot/snapshot-file.ts";
import { decodeTextRecord } from "../text-record.ts";

const NEWLINE = 0x0a;
const END_CHECKSUM = /^\{"end":\{"sections":\d+,"checksum":"([0-9a-f]{8})"\}\}$/;
const CRC32_POLYNOMIAL = 0xedb88320;
/** Looking for the bit in a larger file would take seconds. */
const MAX_CORRECTED_BYTES = 64 * 1024 * 1024;

/** Returns what `damaged` may have been, the best guess first. `copies` are snapshots at the same entry. */
export function* mendedSnapshots(damaged: Buffer, copies: readonly Buffer[]): Generator<Buffer> {
  const corrected = damaged.length > MAX_CORRECTED_BYTES ? null : withBitCorrected(damaged);
  if (corrected !== null) yield corrected;
  for (const copy of copies) yield Buffer.concat(intactLines([damaged, copy]));
  if (copies.length > 1) yield Buffer.concat(intactLines([damaged, ...copies]));
}

/** Takes each line from the first file that has it intact, and ends where none has. */
function intactLines(files: readonly Buffer[]): readonly Buffer[] {
  const lines: Buffer[] = [];
  for (let start = 0; ;) {
    const file = files.find((each) => decodeTextRecord(each, start, each.indexOf(NEWLINE, start)) !== null);
    if (file === undefined) return lines;
    const end = file.indexOf(NEWLINE, start) + 1;
    lines.push(file.subarray(start, end));
    start = end;
  }
}

/** Returns null unless one flipped bit explains the damage. */
function withBitCorrected(damaged: Buffer): Buffer | null {
  // The newline before the last line may be the damaged byte.
  const endAt = damaged.lastIndexOf(' {"end":') - 8;
  const checksum = END_CHECKSUM.exec(decodeTextRecord(damaged, endAt, damaged.length - 1) ?? "")?.[1];
  if (checksum === undefined || damaged.at(-1) !== NEWLINE) return withEndCorrected(damaged);
  const difference = crc32(damaged.subarray(0, endAt)) ^ Number.parseInt(checksum, 16);
  // What a bit changes in a CRC depends only on its distance from the end.
  for (let bit = 8 * endAt - 1, change = 1; bit >= 0; bit--) {
    change = (change >>> 1) ^ (change & 1 ? CRC32_POLYNOMIAL : 0);
    if (change !== difference) continue;
    const corrected = Buffer.from(damaged);
    corrected[bit >> 3] = (damaged[bit >> 3] ?? 0) ^ (1 << (bit % 8));
    return corrected;
  }
  return null;
}

/** Returns null unless the last line is the only damaged one, and only in one byte. */
function withEndCorrected(damaged: Buffer): Buffer | null {
  const lines = intactLines([damaged]);
  const before = Buffer.concat(lines);
  const [found, end] = [damaged.subarray(before.length), encodeEnd(lines.length - 1, crc32(before))];
  const isNear = found.length === end.length && end.filter((byte, at) => byte !== found[at]).length === 1;
  return isNear ? Buffer.concat([before, end]) : null;
}

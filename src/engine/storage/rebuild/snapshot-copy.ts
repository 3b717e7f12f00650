/** Splices an intact snapshot file together from damaged copies. Loading the result verifies it by its final checksum. */
import { decodeTextRecord } from "../text-record.ts";

const NEWLINE = 0x0a;

/** Yields candidate repairs of `damaged`, the most likely first. `copies` are snapshots at the same entry. */
export function* snapshotRepairCandidates(damaged: Buffer, copies: readonly Buffer[]): Generator<Buffer> {
  for (const copy of copies) yield Buffer.concat(mergeIntactLines([damaged, copy]));
  if (copies.length > 1) yield Buffer.concat(mergeIntactLines([damaged, ...copies]));
}

/**
 * Returns the lines of a repaired snapshot. Each is taken from the first file in which it is intact. Stops at a line
 * that is damaged in all files.
 */
function mergeIntactLines(files: readonly Buffer[]): readonly Buffer[] {
  const lines: Buffer[] = [];
  for (let start = 0; ;) {
    const file = files.find((each) => decodeTextRecord(each, start, each.indexOf(NEWLINE, start)) !== null);
    if (file === undefined) return lines;
    const end = file.indexOf(NEWLINE, start) + 1;
    lines.push(file.subarray(start, end));
    start = end;
  }
}

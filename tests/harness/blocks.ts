/** Changes the blocks of a file in place, as a failing disk does. */
import { closeSync, openSync, readFileSync, writeSync } from "node:fs";

export const BLOCK = 4096;

/** Returns the length without the zeros that are written ahead of a log. */
export function writtenLength(bytes: Buffer): number {
  return bytes.findLastIndex((byte) => byte !== 0) + 1;
}

export function overwrite(path: string, offset: number, bytes: Buffer): void {
  const file = openSync(path, "r+");
  writeSync(file, bytes, 0, bytes.length, offset);
  closeSync(file);
}

/** Zeroes the first or the last 4 KiB that were written. */
export function zeroBlock(path: string, which: "first" | "last"): void {
  const length = writtenLength(readFileSync(path));
  const zeros = Buffer.alloc(Math.min(BLOCK, length));
  overwrite(path, which === "first" ? 0 : length - zeros.length, zeros);
}

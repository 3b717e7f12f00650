import { crc32 } from "node:zlib";

const MAX_COPIED_BYTES = 1024;

const scratch = Buffer.allocUnsafeSlow(MAX_COPIED_BYTES);
/** The beginnings of `scratch`, by their length. */
const views: (Buffer | null)[] = Array.from({ length: MAX_COPIED_BYTES + 1 }, () => null);

/** Returns the CRC-32 of `bytes[start..end)`. A short range is copied, which costs less than a new view and its collection. */
export function crcOfRange(bytes: Buffer, start: number, end: number): number {
  const length = end - start;
  if (length > MAX_COPIED_BYTES) return crc32(bytes.subarray(start, end));
  bytes.copy(scratch, 0, start, end);
  return crc32((views[length] ??= scratch.subarray(0, length)));
}

/**
 * A text record is one line of a file: the CRC-32 of the JSON's UTF-8 bytes as 8 lowercase hex digits, a space, the JSON and
 * a newline. Snapshots consist of them, and each log file begins with one.
 */
import { crc32 } from "node:zlib";

/** Stands in for the checksum while it is computed. */
const NO_CHECKSUM = "00000000";
const PREFIX_BYTES = NO_CHECKSUM.length + 1;
const SPACE = 0x20;

/** Returns a CRC-32 as 8 lowercase hex digits. */
export function checksumText(checksum: number): string {
  return checksum.toString(16).padStart(8, "0");
}

/** Returns the line for a JSON text, its newline included. */
export function encodeTextRecord(json: string): Buffer {
  const line = Buffer.from(`${NO_CHECKSUM} ${json}\n`);
  line.write(checksumText(crc32(line.subarray(PREFIX_BYTES, -1))), "latin1");
  return line;
}

/** Returns the JSON text of the line at `start`, whose newline is at `end`; null when the line is damaged. */
export function decodeTextRecord(bytes: Buffer, start: number, end: number): string | null {
  const jsonStart = start + PREFIX_BYTES;
  if (end <= jsonStart || bytes[jsonStart - 1] !== SPACE) return null;
  const checksum = checksumText(crc32(bytes.subarray(jsonStart, end)));
  if (bytes.toString("latin1", start, jsonStart - 1) !== checksum) return null;
  return bytes.toString("utf8", jsonStart, end);
}

/** Returns the JSON text of a file's first line; null if that is damaged, or there is no file. */
export function firstRecordOf(content: Uint8Array | null): string | null {
  if (content === null) return null;
  const bytes = Buffer.from(content.buffer, content.byteOffset, content.length);
  return decodeTextRecord(bytes, 0, bytes.indexOf("\n"));
}

/**
 * A text record is one line of a file: the CRC-32 of the JSON's UTF-8 bytes as 8 lowercase hex digits, a space, the JSON and
 * a newline. Snapshots consist of them, and each log file begins with one.
 */
import { crc32 } from "node:zlib";
import { assert } from "../../base/assert.ts";

/** Stands in for the checksum while it is computed. */
const CHECKSUM_PLACEHOLDER = "00000000";
const CHECKSUM_PREFIX_BYTES = CHECKSUM_PLACEHOLDER.length + 1;
const SPACE = 0x20;
const HEX_DIGITS = "0123456789abcdef";

/** Returns a CRC-32 as 8 lowercase hex digits. */
export function checksumText(checksum: number): string {
  return checksum.toString(16).padStart(8, "0");
}

/** Encodes `json` as one line: a checksum, a space, the JSON and a newline. */
export function encodeTextRecord(json: string): Buffer {
  const line = Buffer.from(`${CHECKSUM_PLACEHOLDER} ${json}\n`);
  writeChecksum(line, line.subarray(CHECKSUM_PREFIX_BYTES, -1));
  return line;
}

function writeChecksum(line: Buffer, json: Buffer): void {
  let checksum = crc32(json);
  for (let at = CHECKSUM_PLACEHOLDER.length - 1; at >= 0; at--, checksum >>>= 4)
    line[at] = HEX_DIGITS.charCodeAt(checksum & 15);
}

/** Encodes text records of a fixed length into one reused buffer. The JSON must be ASCII, and is padded with spaces. */
export class FixedLengthRecordEncoder {
  readonly #line: Buffer;
  readonly #json: Buffer;

  constructor(jsonLength: number) {
    this.#line = encodeTextRecord(" ".repeat(jsonLength));
    this.#json = this.#line.subarray(CHECKSUM_PREFIX_BYTES, -1);
  }

  /** Encodes `json` into the reused buffer, so the result is valid only until the next call. */
  encode(json: string): Buffer {
    assert(json.length <= this.#json.length, "the JSON fits into its record");
    this.#json.fill(SPACE, this.#json.write(json, "latin1"));
    writeChecksum(this.#line, this.#json);
    return this.#line;
  }
}

/** Returns the JSON text of the line at `start`, whose newline is at `end`; null when the line is damaged. */
export function decodeTextRecord(bytes: Buffer, start: number, end: number): string | null {
  const jsonStart = start + CHECKSUM_PREFIX_BYTES;
  if (end <= jsonStart || bytes[jsonStart - 1] !== SPACE) return null;
  const checksum = checksumText(crc32(bytes.subarray(jsonStart, end)));
  if (bytes.toString("latin1", start, jsonStart - 1) !== checksum) return null;
  return bytes.toString("utf8", jsonStart, end);
}

/** Returns the JSON text of a file's first line; null if the line is damaged or the file does not exist. */
export function firstRecordOf(content: Uint8Array | null): string | null {
  if (content === null) return null;
  const bytes = Buffer.from(content.buffer, content.byteOffset, content.length);
  return decodeTextRecord(bytes, 0, bytes.indexOf("\n"));
}

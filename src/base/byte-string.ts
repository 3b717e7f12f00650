import { decodeWtf8, isWtf8 } from "./text.ts";

/**
 * Bytes as a string with one character for each byte, from U+0000 to U+00FF. Unlike a buffer, it can be the key of a Map,
 * compares like its bytes with `<`, and takes hardly more memory than its bytes.
 */
export type ByteString = string;

const NOT_ASCII = /[^\0-\x7f]/;

/** Returns whether the bytes are valid UTF-8, without decoding them. */
export function isUtf8ByteString(bytes: ByteString): boolean {
  const isAscii = Buffer.byteLength(bytes) === bytes.length;
  return isAscii || isWtf8(Buffer.from(bytes, "latin1"));
}

/** Returns null if the bytes are not valid UTF-8, except that lone surrogates are accepted (WTF-8). */
export function decodeUtf8OrNull(bytes: ByteString): string | null {
  return NOT_ASCII.test(bytes) ? decodeWtf8(Buffer.from(bytes, "latin1")) : bytes;
}

/**
 * A slice of a buffer, described by its offset and length. Creating this object costs far less than creating a subarray
 * or a string.
 */
export interface ByteRange {
  readonly bytes: Buffer;
  readonly start: number;
  readonly length: number;
}

export function byteStringOf(value: ByteString | ByteRange): ByteString {
  if (typeof value === "string") return value;
  return value.bytes.toString("latin1", value.start, value.start + value.length);
}

/** Declares `latin1Write`, which Node.js and Bun implement but omit from their type definitions. */
interface Latin1Buffer extends Buffer {
  latin1Write(text: string, at: number): number;
}

/**
 * Writes `value` into `target`, which must be large enough. For short strings, such as keys, this is over twice as fast
 * as `Buffer.write`.
 */
export function writeByteString(value: ByteString, target: Buffer, at: number): void {
  (target as Latin1Buffer).latin1Write(value, at);
}

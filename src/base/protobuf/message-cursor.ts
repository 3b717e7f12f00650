import type { ByteString } from "../byte-string.ts";
import { RaftKvError } from "../errors.ts";
import { sliceOrCopy } from "../slice-or-copy.ts";
import { decodeWtf8At } from "../text.ts";

/** The wire types of protobuf. */
const WIRE_VARINT = 0;
const WIRE_FIXED64 = 1;
const WIRE_LENGTH_DELIMITED = 2;
const WIRE_START_GROUP = 3;
const WIRE_END_GROUP = 4;
const WIRE_FIXED32 = 5;

/** The largest double below 2^63. 2^63 itself would be encoded as a negative int64. */
const MAX_INT64_AS_DOUBLE = 2 ** 63 - 1024;

/**
 * Two views of the same memory, for converting between an int64 and its 32-bit halves (low half first). Doing that with
 * bigint arithmetic would allocate at every operation.
 */
export const INT64_SCRATCH = new BigInt64Array(1);
export const INT64_SCRATCH_HALVES = new Int32Array(INT64_SCRATCH.buffer);

/**
 * Converts an int64 to the nearest number within the int64 range. `Number` alone would round 2^63 - 1 up to 2^63, which
 * would be encoded as a negative int64.
 */
export function int64ToNearestNumber(value: bigint): number {
  return Math.min(Number(value), MAX_INT64_AS_DOUBLE);
}

/** Returns the tag of a field of type int64, bool or enum. */
export function integerTag(field: number): number {
  return 8 * field + WIRE_VARINT;
}

/** Returns the tag of a field of type string or bytes, or of a message. */
export function bytesTag(field: number): number {
  return 8 * field + WIRE_LENGTH_DELIMITED;
}

/** A position in an encoded message. All methods throw RaftKvError "invalidArgument" if the message is not valid. */
export class MessageCursor {
  readonly bytes: Buffer;
  readonly end: number;
  offset: number;

  constructor(bytes: Buffer, start = 0, end = bytes.length) {
    this.bytes = bytes;
    this.offset = start;
    this.end = end;
  }

  /** Returns the tag of the next field, whose value must then be read or skipped; null at the end. */
  nextTag(): number | null {
    return this.offset === this.end ? null : this.readInteger();
  }

  /** Moves to the value of the next field with this tag. Returns false if there is none. */
  seekToTag(tag: number): boolean {
    for (let next = this.nextTag(); next !== null; next = this.nextTag()) {
      if (next === tag) return true;
      this.skip(next & 7);
    }
    return false;
  }

  /** Reads an int64 varint as a number. The result is exact below 2^53. */
  readInteger(): number {
    const { offset } = this;
    const first = offset < this.end ? (this.bytes[offset] as number) : 0x80;
    if (first >= 0x80) return this.readVarint64();
    this.offset = offset + 1;
    return first;
  }

  /**
   * Reads a varint of any length. Kept apart from `readInteger`, so that only the one-byte case is inlined into callers.
   * Up to 56 bits are collected in two int32, which is much cheaper than arithmetic on doubles.
   */
  readVarint64(): number {
    const { bytes, end } = this;
    let low = 0;
    let high = 0;
    for (let at = this.offset, shift = 0; shift < 56 && at < end; shift += 7) {
      const byte = bytes[at++] as number;
      if (shift < 28) low |= (byte & 0x7f) << shift;
      else high |= (byte & 0x7f) << (shift - 28);
      if (byte >= 0x80) continue;
      this.offset = at;
      return high === 0 ? low : high * 2 ** 28 + low;
    }
    return this.#readLongVarint();
  }

  #readLongVarint(): number {
    let value = 0;
    // A negative int64 is encoded as an unsigned value near 2^64, which a double cannot hold exactly. So also sum up
    // the inverted bits, and compute a negative result from that sum.
    let complement = 0;
    for (let scale = 1; scale < 2 ** 63; scale *= 0x80) {
      const byte = this.#readByte();
      const group = byte & 0x7f;
      value += group * scale;
      if (byte < 0x80) return Math.min(value, MAX_INT64_AS_DOUBLE);
      complement += (0x7f - group) * scale;
    }
    const sign = this.#readByte();
    if (sign > 1) throw malformedMessageError("an integer has more than 64 bits");
    return sign === 0 ? Math.min(value, MAX_INT64_AS_DOUBLE) : -complement - 1;
  }

  readText(): string {
    const start = this.#skipFieldAndGetContentOffset();
    const text = decodeWtf8At(this.bytes, start, this.offset);
    if (text === null) throw malformedMessageError("a string is not valid UTF-8");
    return text;
  }

  /** Reads a bytes field, which need not be valid UTF-8. */
  readByteString(): ByteString {
    const start = this.#skipFieldAndGetContentOffset();
    return this.bytes.toString("latin1", start, this.offset);
  }

  /** Returns a cursor over a nested message. */
  readMessage(): MessageCursor {
    const start = this.#skipFieldAndGetContentOffset();
    return new MessageCursor(this.bytes, start, this.offset);
  }

  /** Reads a signed integer of up to 64 bits exactly. */
  readBigInt(): bigint {
    let low = 0;
    let high = 0;
    for (let shift = 0; shift < 70; shift += 7) {
      const byte = this.#readByte();
      const group = byte & 0x7f;
      if (shift < 32) low |= group << shift;
      if (shift >= 28) high |= shift === 28 ? group >>> 4 : group << (shift - 32);
      if (byte >= 0x80) continue;
      INT64_SCRATCH_HALVES[0] = low;
      INT64_SCRATCH_HALVES[1] = high;
      return INT64_SCRATCH[0] as bigint;
    }
    throw malformedMessageError("an integer has more than 64 bits");
  }

  /** Reads an int64 as a number if that is exact, and as a bigint otherwise. Equal integers therefore compare with `===`. */
  readNumberOrBigInt(): number | bigint {
    const start = this.offset;
    const value = this.readInteger();
    if (Number.isSafeInteger(value)) return value;
    this.offset = start;
    return this.readBigInt();
  }

  /** Reads the content of a length-delimited field. Long content shares memory with the message, and short content is copied. */
  readBytes(): Buffer {
    const start = this.#skipFieldAndGetContentOffset();
    return sliceOrCopy(this.bytes, start, this.offset);
  }

  advance(byteLength: number): void {
    if (byteLength < 0 || byteLength > this.end - this.offset)
      throw malformedMessageError("a field ends after the message");
    this.offset = (this.offset + byteLength) | 0;
  }

  /** Skips the value of an unknown field. */
  skip(wireType: number): void {
    let openGroups = 0;
    for (let type = wireType; ; type = this.readInteger() & 7) {
      if (type === WIRE_VARINT) this.readVarint64();
      else if (type === WIRE_FIXED64) this.advance(8);
      else if (type === WIRE_LENGTH_DELIMITED) this.#skipFieldAndGetContentOffset();
      else if (type === WIRE_FIXED32) this.advance(4);
      else if (type === WIRE_START_GROUP) openGroups += 1;
      else if (type === WIRE_END_GROUP && openGroups > 0) openGroups -= 1;
      else throw malformedMessageError(`there is no wire type ${type}`);
      if (openGroups === 0) return;
    }
  }

  /** Skips a length-delimited field, and returns the offset of its content. */
  #skipFieldAndGetContentOffset(): number {
    const length = this.readInteger();
    const start = this.offset;
    this.advance(length);
    return start;
  }

  #readByte(): number {
    if (this.offset >= this.end) throw malformedMessageError("it ends within a field");
    return this.bytes[this.offset++] ?? 0;
  }
}

export class MalformedMessage extends RaftKvError {}

function malformedMessageError(why: string): RaftKvError {
  return new MalformedMessage("invalidArgument", `a message is malformed: ${why}`);
}

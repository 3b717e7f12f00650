import { writeByteString, type ByteRange, type ByteString } from "../byte-string.ts";
import { bytesTag, INT64_SCRATCH_HALVES, integerTag, INT64_SCRATCH } from "./message-cursor.ts";

/**
 * A protobuf field number and its value. A value of type `number` can be an int64, a bool or an enum. Use a bigint if
 * the value can reach 2^53. Pass a nested message as its encoded bytes.
 */
export type Field = readonly [number: number, value: FieldValue];

type FieldValue = number | bigint | ByteString | Uint8Array;

const INITIAL_BUFFER_BYTES = 16 * 1024;
/**
 * A buffer that has grown beyond this size is released instead of being reused for the next message. A full batch of
 * Raft log entries stays below it.
 */
const MAX_REUSED_BUFFER_BYTES = 1024 * 1024;
const MAX_TAG_AND_VARINT32_BYTES = 6;

/** Returns the encoded size of an integer from 0 to 2^31 - 1. */
export function varint32Size(value: number): number {
  return value < 0x80 ? 1 : value < 0x4000 ? 2 : value < 0x20_0000 ? 3 : value < 0x1000_0000 ? 4 : 5;
}

/**
 * Encodes a protobuf message back to front, because a field's length precedes its content but is known only afterwards.
 *
 * Example: for field 1 = "hi", the writer stores 68 69, then prepends the length 02, and then the tag 0a.
 */
export class MessageWriter {
  #bytes: Buffer;
  /** The offset of the encoded bytes, which extend to the end of the buffer. */
  #messageStartOffset: number;

  /** The buffer grows beyond `capacity` if necessary. */
  constructor(capacity = INITIAL_BUFFER_BYTES) {
    this.#bytes = Buffer.allocUnsafe(capacity);
    this.#messageStartOffset = this.#bytes.length;
  }

  /** The size of what was written. */
  get byteLength(): number {
    return this.#bytes.length - this.#messageStartOffset;
  }

  /**
   * The buffer that holds the encoded message, from `messageStartOffset` to its end. The content is valid only until the
   * writer is used again.
   */
  get buffer(): Buffer {
    return this.#bytes;
  }

  get messageStartOffset(): number {
    return this.#messageStartOffset;
  }

  /** Rolls the message back to an earlier `byteLength`. */
  truncateTo(byteLength: number): void {
    this.#messageStartOffset = this.#bytes.length - byteLength;
  }

  /** Empties the writer for the next message. */
  clear(): void {
    if (this.#bytes.length > MAX_REUSED_BUFFER_BYTES) this.#bytes = Buffer.allocUnsafe(INITIAL_BUFFER_BYTES);
    this.#messageStartOffset = this.#bytes.length;
  }

  /** Redirects writing into `target`, backwards from `end`. The caller guarantees that the message fits. */
  setOutputBuffer(target: Buffer, end: number): void {
    this.#bytes = target;
    this.#messageStartOffset = end;
  }

  /** Returns a copy of the message, preceded by `freeBytes` uninitialized bytes that the caller must fill. */
  toBuffer(freeBytes: number): Buffer {
    const copy = Buffer.allocUnsafe(freeBytes + this.#bytes.length - this.#messageStartOffset);
    this.#bytes.copy(copy, freeBytes, this.#messageStartOffset);
    return copy;
  }

  /** Writes a varint. A negative value is encoded as a 64-bit two's complement. */
  writeInteger(value: number): void {
    if (value >= 0 && value < 0x80 && this.#messageStartOffset > 0)
      this.#bytes[--this.#messageStartOffset] = value;
    else if (value >= 0 && value < 2 ** 31) this.#writeVarint32(value | 0);
    else this.#writeVarint64(value);
  }

  #writeVarint32(value: number): void {
    let at = this.reserve(varint32Size(value));
    let rest = value;
    for (; rest >= 0x80; rest >>= 7) this.#bytes[at++] = rest | 0x80;
    this.#bytes[at] = rest;
  }

  #writeVarint64(value: number): void {
    let groups = 1;
    if (value < 0) groups = 10;
    else for (let rest = value; rest >= 0x80; rest = Math.floor(rest / 0x80)) groups += 1;
    let at = this.reserve(groups);
    let rest = value;
    for (; groups > 1; groups--) {
      const higher = Math.floor(rest / 0x80);
      this.#bytes[at++] = (rest - higher * 0x80) | 0x80;
      rest = higher;
    }
    // The tenth byte of a negative varint holds only the sign bit.
    this.#bytes[at] = rest < 0 ? 1 : rest;
  }

  writeBytes(value: Uint8Array): void {
    const at = this.reserve(value.length);
    this.#bytes.set(value, at);
  }

  writeByteRange({ bytes, start, length }: ByteRange): void {
    const at = this.reserve(length);
    bytes.copy(this.#bytes, at, start, start + length);
  }

  writeByteString(value: ByteString): void {
    const at = this.reserve(value.length);
    writeByteString(value, this.#bytes, at);
  }

  writeText(value: string): void {
    const at = this.reserve(Buffer.byteLength(value));
    this.#bytes.write(value, at);
  }

  /** Writes a nested message as a field, even if it is empty. `writeFields` must write the nested fields in reverse order. */
  writeMessageField(number: number, writeFields: () => void): void {
    const before = this.byteLength;
    writeFields();
    this.prependFieldHeader(number, before);
  }

  /**
   * Prepends the tag and length of a field whose content was just written. `before` is the writer's `byteLength` from
   * before that content.
   */
  prependFieldHeader(number: number, before: number): void {
    this.writeTagAndInteger(bytesTag(number), this.byteLength - before);
  }

  /** Writes a tag that is followed by a varint: the value of an integer field, or the length of another field. */
  writeTagAndInteger(tag: number, value: number): void {
    const end = this.#messageStartOffset;
    if (tag >= 0x80 || !(value >= 0 && value < 2 ** 31) || end < MAX_TAG_AND_VARINT32_BYTES) {
      this.writeInteger(value);
      return this.writeInteger(tag);
    }
    const bytes = this.#bytes;
    let rest = value | 0;
    let at = end - varint32Size(rest) - 1;
    this.#messageStartOffset = at;
    bytes[at++] = tag;
    for (; rest >= 0x80; rest >>= 7) bytes[at++] = rest | 0x80;
    bytes[at] = rest;
  }

  /** Writes a field, its tag included. As in proto3, 0 and "" are left out. */
  writeField(number: number, value: FieldValue): void {
    if (typeof value === "number") {
      if (value !== 0) this.writeTagAndInteger(integerTag(number), value);
      return;
    }
    if (value === 0n || value === "") return;
    if (typeof value === "bigint") {
      this.writeBigInt(value);
      this.writeInteger(integerTag(number));
      return;
    }
    const before = this.byteLength;
    if (typeof value === "string") this.writeByteString(value);
    else this.writeBytes(value);
    this.prependFieldHeader(number, before);
  }

  /** Writes a byte range as a field, including its tag. An empty range is omitted. */
  writeByteRangeField(number: number, range: ByteRange): void {
    if (range.length === 0) return;
    this.writeByteRange(range);
    this.writeTagAndInteger(bytesTag(number), range.length);
  }

  /** Writes an int64 as a varint, without the loss of precision that a number has from 2^53 on. */
  writeBigInt(value: bigint): void {
    INT64_SCRATCH[0] = value;
    let low = INT64_SCRATCH_HALVES[0] as number;
    let high = INT64_SCRATCH_HALVES[1] as number;
    const bits = high === 0 ? 32 - Math.clz32(low | 1) : 64 - Math.clz32(high);
    const groups = ((bits + 6) / 7) | 0;
    let at = this.reserve(groups);
    for (const last = at + groups - 1; at < last; at++) {
      this.#bytes[at] = low | 0x80;
      low = (low >>> 7) | (high << 25);
      high >>>= 7;
    }
    this.#bytes[at] = low;
  }

  /** Prepends `byteLength` bytes for the caller to fill, and returns their offset in `buffer`. */
  reserve(byteLength: number): number {
    if (byteLength > this.#messageStartOffset) {
      const usedBytes = this.#bytes.length - this.#messageStartOffset;
      const larger = Buffer.allocUnsafe(2 * (usedBytes + byteLength));
      const start = larger.length - usedBytes;
      this.#bytes.copy(larger, start, this.#messageStartOffset);
      this.#bytes = larger;
      this.#messageStartOffset = start;
    }
    this.#messageStartOffset -= byteLength;
    return this.#messageStartOffset;
  }
}

const sharedWriter = /* @__PURE__ */ new MessageWriter();

/** Returns a message with these fields, in this order. */
export function encodeMessage(fields: readonly Field[]): Buffer {
  sharedWriter.clear();
  for (let at = fields.length - 1; at >= 0; at--) {
    const field = fields[at] as Field;
    sharedWriter.writeField(field[0], field[1]);
  }
  return sharedWriter.toBuffer(0);
}

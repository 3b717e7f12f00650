/**
 * A log record contains one entry:
 *
 *   checksum     4 bytes, little-endian: the CRC-32 of the whole record, computed with this field set to zero
 *   position     a varint: twice the entry's index, plus 1 if `wereEarlierRecordsSynced` is set
 *   entry        the message LogEntry of raft.proto, as in AppendEntries
 *   terminator   the byte RECORD_TERMINATOR
 *
 * `wereEarlierRecordsSynced` is set in the first record after each sync. It proves that no earlier record is a torn
 * write.
 *
 * Inside a record, the terminator and NUL are escaped (byte stuffing, as in RFC 1662). Each becomes two bytes: ESCAPE,
 * then the original byte XOR 0x20. So the next record can be found after any damage, and a sector of NULs is known to
 * be unwritten. Typical values need little escaping, and UTF-8 never contains the terminator.
 */
import { crc32 } from "node:zlib";

import { MessageCursor } from "../../../base/protobuf/message-cursor.ts";
import { MessageWriter } from "../../../base/protobuf/message-writer.ts";
import { decodeEntry, writeEntry } from "../../raft/entry-codec.ts";
import type { Entry, Payload } from "../../raft/entry.ts";
import { ESCAPE, getSimdEscaper } from "./vector-escape.ts";

/** The last byte of a record. */
export const RECORD_TERMINATOR = 0xff;
const NUL = 0;
const ESCAPE_XOR_MASK = 0x20;

const CHECKSUM_BYTES = 4;
/** Zeros stand in for the checksum while it is computed. */
const CRC_OF_ZEROED_CHECKSUM = crc32(Buffer.alloc(CHECKSUM_BYTES));
const TERMINATOR_BUFFER = Buffer.of(RECORD_TERMINATOR);

const INITIAL_BUFFER_BYTES = 16 * 1024;
/**
 * An encoding buffer above this size is freed after use. disk-log.ts adds entries to the buffer until it holds 1 MiB.
 * The last entry may have 1.5 MiB, which escaping can double to 3 MiB. That makes 4 MiB in all.
 */
const MAX_REUSED_BUFFER_BYTES = 4 * 1024 * 1024;

/** A command is normally copied into a scratch buffer, and escaped from there. A command above this size skips the copy. */
const MAX_SHORT_RECORD_BYTES = 768;
const EMPTY_COMMAND: Payload = { kind: "command", command: Buffer.alloc(0) };

/** Fewer bytes are escaped and unescaped one by one, which is faster than a call of WebAssembly. */
const MIN_BYTES_FOR_SIMD = 64;

const writer = new MessageWriter();

const SHARED_DECODING_BUFFER_BYTES = 16 * 1024;
/** Short records are decoded into this buffer, from `sharedDecodingBufferOffset` on. */
let sharedDecodingBuffer = Buffer.alloc(0);
let sharedDecodingBufferOffset = 0;

export interface LogRecord {
  readonly entry: Entry;
  /** Whether everything before the record was durable when it was written. */
  readonly wereEarlierRecordsSynced: boolean;
}

/** Encodes records one after the other into one buffer, so that a single write appends them all. */
export class LogRecordEncoder {
  #bytes = Buffer.allocUnsafe(INITIAL_BUFFER_BYTES);
  #encodedByteLength = 0;

  /** The size of the encoded records, in bytes. */
  get size(): number {
    return this.#encodedByteLength;
  }

  /** The encoded records. The buffer is reused, so it is valid only until the next `add` or `clear`. */
  get bytes(): Buffer {
    return this.#bytes.subarray(0, this.#encodedByteLength);
  }

  clear(): void {
    if (this.#bytes.length > MAX_REUSED_BUFFER_BYTES) this.#bytes = Buffer.allocUnsafe(INITIAL_BUFFER_BYTES);
    this.#encodedByteLength = 0;
  }

  add({ entry, wereEarlierRecordsSynced }: LogRecord): void {
    const { payload } = entry;
    // A long command bypasses the scratch buffer: the entry is encoded without it, and the command is appended
    // afterwards. This works because the command is the last part of an encoded entry.
    const long =
      payload.kind === "command" && payload.command.length > MAX_SHORT_RECORD_BYTES ? payload.command : null;
    writer.clear();
    const endAt = writer.reserve(1);
    writer.buffer[endAt] = RECORD_TERMINATOR;
    writeEntry(writer, long === null ? entry : { ...entry, payload: EMPTY_COMMAND });
    writer.writeInteger(2 * entry.index + (wereEarlierRecordsSynced ? 1 : 0));
    const start = writer.reserve(CHECKSUM_BYTES);
    const { buffer } = writer;
    buffer.writeUInt32LE(0, start);
    const checksum =
      long === null
        ? crc32(buffer.subarray(start))
        : crc32(TERMINATOR_BUFFER, crc32(long, crc32(buffer.subarray(start, -1))));
    buffer.writeUInt32LE(checksum, start);
    this.#ensureRoomFor(2 * (writer.byteLength + (long?.length ?? 0)));
    this.#addEscaped(buffer, start, buffer.length - 1);
    if (long !== null) this.#addEscaped(long, 0, long.length);
    this.#bytes[this.#encodedByteLength++] = RECORD_TERMINATOR;
  }

  #addEscaped(source: Buffer, start: number, end: number): void {
    this.#encodedByteLength = escapeBytes(source, start, end, this.#bytes, this.#encodedByteLength);
  }

  #ensureRoomFor(byteLength: number): void {
    const needed = this.#encodedByteLength + byteLength;
    if (needed <= this.#bytes.length) return;
    const larger = Buffer.allocUnsafe(2 ** Math.ceil(Math.log2(needed)));
    this.#bytes.copy(larger, 0, 0, this.#encodedByteLength);
    this.#bytes = larger;
  }
}

/** Decodes the record that begins at `start` and has its terminator at `end`. Returns null if it is damaged. */
export function decodeLogRecord(bytes: Buffer, start: number, end: number): LogRecord | null {
  const content =
    end - start <= MAX_SHORT_RECORD_BYTES
      ? unescapeShortRecord(bytes, start, end)
      : unescapeLongRecord(bytes.subarray(start, end));
  if (content.length <= CHECKSUM_BYTES) return null;
  const checksum = crc32(TERMINATOR_BUFFER, crc32(content.subarray(CHECKSUM_BYTES), CRC_OF_ZEROED_CHECKSUM));
  if (content.readUInt32LE() !== checksum) return null;
  const cursor = new MessageCursor(content, CHECKSUM_BYTES);
  const position = cursor.readInteger();
  const entry = decodeEntry(Math.floor(position / 2), cursor);
  return { entry, wereEarlierRecordsSynced: position % 2 === 1 };
}

/** Unescapes a short record into a shared buffer, because an allocation costs more than the decoding. */
function unescapeShortRecord(bytes: Buffer, start: number, end: number): Buffer {
  if (sharedDecodingBufferOffset + end - start > sharedDecodingBuffer.length)
    [sharedDecodingBuffer, sharedDecodingBufferOffset] = [
      Buffer.allocUnsafeSlow(SHARED_DECODING_BUFFER_BYTES),
      0,
    ];
  const first = sharedDecodingBufferOffset;
  sharedDecodingBufferOffset = unescapeBytes(bytes, start, end, sharedDecodingBuffer, first);
  return sharedDecodingBuffer.subarray(first, sharedDecodingBufferOffset);
}

function unescapeLongRecord(stored: Buffer): Buffer {
  if (!stored.includes(ESCAPE)) return stored;
  const bytes = Buffer.allocUnsafe(stored.length);
  return bytes.subarray(0, unescapeBytes(stored, 0, stored.length, bytes, 0));
}

/** Escapes into `target` at offset `first`. Returns the end offset of the result. */
function escapeBytes(bytes: Buffer, start: number, end: number, target: Buffer, first: number): number {
  const vectors = end - start < MIN_BYTES_FOR_SIMD ? null : getSimdEscaper();
  if (vectors !== null) return vectors.escape(bytes, start, end, target, first);
  let size = first;
  for (let at = start; at < end; at++) {
    const byte = bytes[at] as number;
    const isSpecial = byte === NUL || byte >= ESCAPE;
    if (isSpecial) target[size++] = ESCAPE;
    target[size++] = isSpecial ? byte ^ ESCAPE_XOR_MASK : byte;
  }
  return size;
}

/** Unescapes into `target` at offset `first`. Returns the end offset of the result. */
function unescapeBytes(bytes: Buffer, start: number, end: number, target: Buffer, first: number): number {
  // Only a damaged record ends inside an escape sequence. Leave that case to the loop below.
  const vectors = end - start < MIN_BYTES_FOR_SIMD || bytes[end - 1] === ESCAPE ? null : getSimdEscaper();
  if (vectors !== null) return vectors.unescape(bytes, start, end, target, first);
  let size = first;
  for (let at = start; at < end; at++) {
    const byte = bytes[at] as number;
    target[size++] = byte === ESCAPE ? (++at < end ? (bytes[at] as number) : 0) ^ ESCAPE_XOR_MASK : byte;
  }
  return size;
}

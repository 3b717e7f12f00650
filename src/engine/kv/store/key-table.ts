/**
 * A slab allocator that stores each key once, in large shared buffers. A key occupies one cell: a 4-byte length,
 * followed by the key's bytes. Freed cells are reused for keys of similar length, and a buffer without keys is
 * released.
 */
import { assert } from "../../../base/assert.ts";
import { writeByteString, type ByteString } from "../../../base/byte-string.ts";
import type { KeyRange } from "../key-range.ts";
import { ALGORITHM_THRESHOLDS } from "./tuning.ts";

/** The address of a key in the KeyTable: a buffer number, and an offset in that buffer in units of 8 bytes. Never 0. */
export type KeyRef = number;

const KEY_REF_OFFSET_BITS = 13;
const KEY_REF_OFFSET_MASK = (1 << KEY_REF_OFFSET_BITS) - 1;
const SHARED_KEY_BUFFER_BYTES = 8 << KEY_REF_OFFSET_BITS;
/** The number of buffers that a 32-bit KeyRef can address. */
export const MAX_KEY_BUFFERS = 2 ** (32 - KEY_REF_OFFSET_BITS);
const LENGTH_PREFIX_BYTES = 4;
/** A key that needs more than this many bytes, including its length prefix, gets a buffer of its own. */
const MAX_SHARED_ALLOCATION_BYTES = SHARED_KEY_BUFFER_BYTES / 4;

/** A free cell holds its neighbours in the free list of its size, and that size. These are their offsets. */
const FREE_CELL = { next: 0, previous: 4, size: 8 };
const MIN_CELL_BYTES = 16;

const NO_BUFFER = Buffer.alloc(0);
/** Holds the block of a long key that `skipCommonPrefix` compares, so that a comparison copies nothing to the heap. */
const comparedBlock = Buffer.allocUnsafeSlow(16 * 1024);

export class KeyTable {
  readonly #buffers: Buffer[] = [NO_BUFFER];
  readonly #freeBufferNumbers: number[] = [];
  /** The head of the free list for each cell size, or 0. */
  readonly #freeListsBySize = new Map<number, KeyRef>();
  /** For each shared buffer, the bytes in its used cells, and the offset at which its last cell ends. */
  readonly #usedBytesByBuffer: number[] = [0];
  readonly #endOffsetByBuffer: number[] = [SHARED_KEY_BUFFER_BYTES];
  #currentBufferNumber = 0;
  #usedBytes = 0;

  /** The memory used by the stored keys. */
  get usedBytes(): number {
    return this.#usedBytes;
  }

  /** The number of buffers in use. Each holds 64 KiB of short keys, or one key of more than 16 KiB. */
  get bufferCount(): number {
    return this.#buffers.length - this.#freeBufferNumbers.length;
  }

  add(key: ByteString): KeyRef {
    const ref = this.#allocate(bytesToAllocateForKey(key.length));
    const buffer = this.bufferOf(ref);
    buffer.writeUInt32LE(key.length, allocationOffsetOf(ref));
    writeByteString(key, buffer, this.keyOffsetInBuffer(ref));
    return ref;
  }

  addKeyFromBuffer(source: Buffer, start: number, length: number): KeyRef {
    const ref = this.#allocate(bytesToAllocateForKey(length));
    const buffer = this.bufferOf(ref);
    buffer.writeUInt32LE(length, allocationOffsetOf(ref));
    copyKey(source, start, length, buffer, this.keyOffsetInBuffer(ref));
    return ref;
  }

  free(ref: KeyRef): void {
    const size = bytesToAllocateForKey(this.lengthOf(ref));
    this.#usedBytes -= size;
    const number = ref >>> KEY_REF_OFFSET_BITS;
    if (size > MAX_SHARED_ALLOCATION_BYTES) return this.#releaseBuffer(number);
    const next = this.#freeListsBySize.get(size) ?? 0;
    this.#writeCell(ref, FREE_CELL.next, next);
    this.#writeCell(ref, FREE_CELL.previous, 0);
    this.#writeCell(ref, FREE_CELL.size, size);
    if (next !== 0) this.#writeCell(next, FREE_CELL.previous, ref);
    this.#freeListsBySize.set(size, ref);
    this.#countUsedBytes(ref, -size);
    if (this.#usedBytesByBuffer[number] !== 0 || number === this.#currentBufferNumber) return;
    for (let offset = 0; offset < (this.#endOffsetByBuffer[number] as number);)
      offset += this.#unlinkFreeCell(keyRefAt(number, offset));
    this.#releaseBuffer(number);
  }

  bufferOf(ref: KeyRef): Buffer {
    return this.#buffers[ref >>> KEY_REF_OFFSET_BITS] as Buffer;
  }

  keyOffsetInBuffer(ref: KeyRef): number {
    return allocationOffsetOf(ref) + LENGTH_PREFIX_BYTES;
  }

  lengthOf(ref: KeyRef): number {
    return readLengthField(this.bufferOf(ref), allocationOffsetOf(ref));
  }

  /** Points `range` at the bytes of a key. */
  locate(ref: KeyRef, range: { bytes: Buffer; start: number; length: number }): void {
    const buffer = this.#buffers[ref >>> KEY_REF_OFFSET_BITS] as Buffer;
    const at = allocationOffsetOf(ref);
    range.bytes = buffer;
    range.start = at + LENGTH_PREFIX_BYTES;
    range.length = readLengthField(buffer, at);
  }

  copyKeyInto(ref: KeyRef, target: Buffer, at: number): void {
    const source = this.bufferOf(ref);
    copyKey(source, this.keyOffsetInBuffer(ref), this.lengthOf(ref), target, at);
  }

  /** Prefetches a short key into the CPU cache. The result only keeps the read from being optimized away. */
  readToWarmCpuCache(ref: KeyRef): number {
    const buffer = this.bufferOf(ref);
    return (
      (buffer[allocationOffsetOf(ref)] as number) ^
      (buffer[Math.min(buffer.length - 1, allocationOffsetOf(ref) + 47)] as number)
    );
  }

  keyString(ref: KeyRef): ByteString {
    const start = this.keyOffsetInBuffer(ref);
    return this.bufferOf(ref).toString("latin1", start, start + this.lengthOf(ref));
  }

  /**
   * Compares a stored key with `key`, whose first `known` bytes are known to match. The result is negative if the
   * stored key sorts first, and 0 if the keys are equal. For unequal keys, its absolute value is the common prefix
   * length plus 1. For example, comparing a stored "abc" with "abd" returns -3.
   */
  compare(ref: KeyRef, key: ByteString, known = 0): number {
    const buffer = this.bufferOf(ref);
    const start = allocationOffsetOf(ref) + LENGTH_PREFIX_BYTES;
    const length = readLengthField(buffer, start - LENGTH_PREFIX_BYTES);
    const shorter = Math.min(length, key.length);
    const first =
      shorter - known < 2 * ALGORITHM_THRESHOLDS.keyRunBytes
        ? known
        : skipCommonPrefix(buffer, start, key, known, shorter);
    // Use `~at` instead of `-at - 1`. `-at` can be -0, which forces the JIT compiler to use doubles and makes a search
    // twice as slow.
    for (let at = first; at < shorter; at++) {
      const difference = (buffer[start + at] as number) - key.charCodeAt(at);
      if (difference !== 0) return difference < 0 ? ~at : at + 1;
    }
    if (length === key.length) return 0;
    return length < key.length ? ~shorter : shorter + 1;
  }

  isInRange(ref: KeyRef, { start, end }: KeyRange): boolean {
    return this.compare(ref, start) >= 0 && (end === null || this.compare(ref, end) < 0);
  }

  #allocate(size: number): KeyRef {
    this.#usedBytes += size;
    if (size > MAX_SHARED_ALLOCATION_BYTES) return keyRefAt(this.#addBuffer(size), 0);
    let ref = this.#freeListsBySize.get(size) ?? 0;
    if (ref === 0) ref = this.#appendCell(size);
    else this.#unlinkFreeCell(ref);
    this.#countUsedBytes(ref, size);
    return ref;
  }

  #appendCell(size: number): KeyRef {
    if ((this.#endOffsetByBuffer[this.#currentBufferNumber] as number) + size > SHARED_KEY_BUFFER_BYTES)
      this.#currentBufferNumber = this.#addBuffer(SHARED_KEY_BUFFER_BYTES);
    const offset = this.#endOffsetByBuffer[this.#currentBufferNumber] as number;
    this.#endOffsetByBuffer[this.#currentBufferNumber] = offset + size;
    return keyRefAt(this.#currentBufferNumber, offset);
  }

  /** Takes a cell out of its free list, and returns its size. */
  #unlinkFreeCell(ref: KeyRef): number {
    const [buffer, at] = [this.bufferOf(ref), allocationOffsetOf(ref)];
    const next = buffer.readUInt32LE(at + FREE_CELL.next);
    const previous = buffer.readUInt32LE(at + FREE_CELL.previous);
    const size = buffer.readUInt32LE(at + FREE_CELL.size);
    if (next !== 0) this.#writeCell(next, FREE_CELL.previous, previous);
    if (previous === 0) this.#freeListsBySize.set(size, next);
    else this.#writeCell(previous, FREE_CELL.next, next);
    return size;
  }

  #writeCell(ref: KeyRef, field: number, value: number): void {
    this.bufferOf(ref).writeUInt32LE(value, allocationOffsetOf(ref) + field);
  }

  #countUsedBytes(ref: KeyRef, bytes: number): void {
    const number = ref >>> KEY_REF_OFFSET_BITS;
    this.#usedBytesByBuffer[number] = (this.#usedBytesByBuffer[number] as number) + bytes;
  }

  #addBuffer(size: number): number {
    const number = this.#freeBufferNumbers.pop() ?? this.#buffers.length;
    assert(number < MAX_KEY_BUFFERS, "new keys are refused before their references run out");
    this.#buffers[number] = Buffer.allocUnsafeSlow(size);
    this.#usedBytesByBuffer[number] = this.#endOffsetByBuffer[number] = 0;
    return number;
  }

  #releaseBuffer(number: number): void {
    this.#buffers[number] = NO_BUFFER;
    this.#freeBufferNumbers.push(number);
  }
}

/** Reads a uint32, as `Buffer.readUInt32LE` does. That method is a slow call in the compiled executable. */
function readLengthField(buffer: Buffer, at: number): number {
  const low = (buffer[at] as number) | ((buffer[at + 1] as number) << 8);
  return (low | ((buffer[at + 2] as number) << 16) | ((buffer[at + 3] as number) << 24)) >>> 0;
}

/** Copies a key between buffers. Short keys use a loop, which is faster than `Buffer.copy`. */
function copyKey(source: Buffer, start: number, length: number, target: Buffer, at: number): void {
  if (length > 24) source.copy(target, at, start, start + length);
  else for (let n = 0; n < length; n++) target[at + n] = source[start + n] as number;
}

/**
 * Speeds up the comparison of `key` with the key at `buffer[start]` by skipping large equal blocks, from offset `known`
 * up to `length`. Returns the offset from which the caller must continue byte by byte.
 */
function skipCommonPrefix(
  buffer: Buffer,
  start: number,
  key: ByteString,
  known: number,
  length: number,
): number {
  let at = known;
  for (let run = ALGORITHM_THRESHOLDS.keyRunBytes; run >= ALGORITHM_THRESHOLDS.keyRunBytes && at < length;) {
    const end = Math.min(length, at + run);
    writeByteString(key.slice(at, end), comparedBlock, 0);
    const isShared = buffer.compare(comparedBlock, 0, end - at, start + at, start + end) === 0;
    run = isShared ? Math.min(2 * run, comparedBlock.length) : (end - at) >> 2;
    if (isShared) at = end;
  }
  return at;
}

function keyRefAt(bufferNumber: number, offset: number): KeyRef {
  return ((bufferNumber << KEY_REF_OFFSET_BITS) | (offset >>> 3)) >>> 0;
}

function allocationOffsetOf(ref: KeyRef): number {
  return (ref & KEY_REF_OFFSET_MASK) << 3;
}

/** Returns the cell size for a key. Large cells use coarser size classes, so that freed ones are more often reused. */
function bytesToAllocateForKey(keyBytes: number): number {
  const bytes = LENGTH_PREFIX_BYTES + keyBytes;
  const unit = bytes <= 256 ? 8 : 1 << (29 - Math.clz32(bytes));
  return Math.max(MIN_CELL_BYTES, Math.ceil(bytes / unit) * unit);
}

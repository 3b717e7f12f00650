/**
 * Reads values that lie near each other in a segment with one read. It keeps the last blocks that it has read, so the values may be
 * asked for in any order. A block is read only when a second value of it is asked for soon after the first: for values that are
 * scattered over a large store, the rest of each block would be read in vain. A block that is in use gets a second chance: a list of
 * somewhat more values than the blocks hold would otherwise read a block for every few values.
 */
import { crc32 } from "node:zlib";
import { isDamage } from "../../../base/errors.ts";
import type { Spool } from "./spool.ts";
import { THRESHOLDS } from "./tuning.ts";

/** A block has the values that begin in so much of a chunk: 64 KiB, unless the store is tuned. */
const BLOCK_SHARE = 1 / 4;
/** Values that are longer than this share of a block are read alone. A block is longer by as much, so that its last value is complete. */
const MAX_VALUE_SHARE = 1 / 4;
/** How many of the last single reads are remembered. */
const RECENT_MISSES = 16;
/** Offsets have 32 bits. */
const SEGMENT_SPAN = 2 ** 32;

interface Block {
  readonly bytes: Buffer;
  /** Less than `bytes` has, if the file ended there. */
  readonly length: number;
  /** Whether a value was taken from it since it last was the oldest block. */
  isUsed: boolean;
}

export class ReadAhead {
  /** By their numbers, the oldest first. */
  readonly #blocks = new Map<number, Block>();
  /** The numbers of the blocks of the last single reads, in a ring. */
  readonly #misses = new Float64Array(RECENT_MISSES).fill(-1);
  #nextMiss = 0;

  /**
   * Copies a value of the segment `handle` into `target`. Returns false if the caller must read it alone, which is also how damage is
   * found: a block that disagrees with the value's checksum is dropped, because the file may have been repaired since.
   */
  read(
    handle: number,
    values: Spool,
    target: Buffer,
    at: number,
    length: number,
    offset: number,
    checksum: number,
    chunkBytes: number,
  ): boolean {
    const blockBytes = Math.ceil(chunkBytes * BLOCK_SHARE);
    const maxValueBytes = Math.floor(blockBytes * MAX_VALUE_SHARE);
    if (length === 0 || length > maxValueBytes || offset + length > values.writtenBytes) return false;
    const start = offset % blockBytes;
    const number = handle * SEGMENT_SPAN + offset - start;
    let block = this.#blocks.get(number) ?? null;
    if (block === null || start + length > block.length) {
      if (!this.#hasMissedBefore(number)) return false;
      block = this.#load(number, values, offset - start, blockBytes + maxValueBytes);
      if (block === null) return false;
    } else block.isUsed = true;
    const value = block.bytes.subarray(start, start + length);
    if (crc32(value) !== checksum) {
      this.#blocks.delete(number);
      return false;
    }
    target.set(value, at);
    return true;
  }

  #hasMissedBefore(number: number): boolean {
    if (this.#misses.includes(number)) return true;
    this.#misses[this.#nextMiss] = number;
    this.#nextMiss = (this.#nextMiss + 1) % RECENT_MISSES;
    return false;
  }

  /** Returns null if the oldest block is still in use, or a part of the block is unreadable. The wanted value may still be intact. */
  #load(number: number, values: Spool, offset: number, maxBytes: number): Block | null {
    const length = Math.min(maxBytes, values.writtenBytes - offset);
    const isFull = this.#blocks.size === THRESHOLDS.readAheadBlocks && !this.#blocks.has(number);
    const dropped = isFull ? (this.#blocks.keys().next().value as number) : number;
    const oldest = this.#blocks.get(dropped);
    this.#blocks.delete(dropped);
    if (isFull && oldest?.isUsed === true) {
      oldest.isUsed = false;
      this.#blocks.set(dropped, oldest);
      return null;
    }
    const spare = oldest?.bytes;
    const bytes = spare !== undefined && spare.length >= length ? spare : Buffer.allocUnsafeSlow(length);
    try {
      values.readInto(bytes, 0, length, offset);
    } catch (error) {
      if (isDamage(error)) return null;
      throw error;
    }
    const block = { bytes, length, isUsed: false };
    this.#blocks.set(number, block);
    return block;
  }
}

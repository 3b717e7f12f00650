/**
 * A block cache that fetches neighbouring values of a segment with one disk read. A block is loaded only on its second
 * miss within a short time, so that scattered reads do not load whole blocks in vain. Eviction uses the second-chance
 * algorithm, so that a range slightly larger than the cache does not thrash it.
 */
import { crc32 } from "node:zlib";
import { isCorruptionError } from "../../../base/errors.ts";
import { isReadRepeated } from "../cold-values.ts";
import type { BufferedAppendFile } from "./spool.ts";
import { ALGORITHM_THRESHOLDS } from "./tuning.ts";

/** The size of a cache block, as a fraction of the store's `chunkBytes` setting. The default setting gives 64 KiB blocks. */
const CACHE_BLOCK_TO_WRITE_CHUNK_RATIO = 1 / 4;
/**
 * Values longer than this fraction of a block bypass the cache. Adjacent blocks overlap by the same fraction, so every
 * shorter value lies entirely within one block.
 */
const MAX_CACHED_VALUE_SIZE_IN_BLOCKS = 1 / 4;
/** How many recent cache misses are remembered. */
const MAX_RECENT_MISSES = 16;
/** Offsets have 32 bits, so `handle * ADDRESSABLE_BYTES_PER_SEGMENT + offset` identifies a block across all segments. */
const ADDRESSABLE_BYTES_PER_SEGMENT = 2 ** 32;

interface Block {
  readonly bytes: Buffer;
  /** The number of valid bytes in `bytes`. The last block of a file may not fill its buffer. */
  readonly length: number;
  /** The second-chance bit: whether the block was hit since it was last considered for eviction. */
  wasRecentlyHit: boolean;
}

export class ReadAhead {
  /** The cached blocks by block number, oldest first. */
  readonly #blocks = new Map<number, Block>();
  /** A ring buffer of the block numbers of recent misses. */
  readonly #blocksOfRecentCacheMisses = new Float64Array(MAX_RECENT_MISSES).fill(-1);
  #nextIndexInRecentMisses = 0;

  /**
   * Copies a value through the cache into `target`. `handle` identifies the value's segment. Returns false if the
   * caller must read the value from the file instead. A checksum mismatch also returns false and evicts the block,
   * because the file may have been repaired since the block was read. Only a direct read reports damage.
   */
  read(
    handle: number,
    values: BufferedAppendFile,
    target: Buffer,
    at: number,
    length: number,
    offset: number,
    checksum: number,
    chunkBytes: number,
  ): boolean {
    const blockBytes = Math.ceil(chunkBytes * CACHE_BLOCK_TO_WRITE_CHUNK_RATIO);
    const maxValueBytes = Math.floor(blockBytes * MAX_CACHED_VALUE_SIZE_IN_BLOCKS);
    if (length === 0 || length > maxValueBytes || offset + length > values.writtenBytes) return false;
    const start = offset % blockBytes;
    const number = handle * ADDRESSABLE_BYTES_PER_SEGMENT + offset - start;
    let block = this.#blocks.get(number) ?? null;
    if (block === null || start + length > block.length) {
      // The repetition of a read is no second miss. It would fetch a whole block for each scattered value.
      if (isReadRepeated() || !this.#recordCacheMissAndCheckRepeat(number)) return false;
      block = this.#tryLoadBlockIntoCache(number, values, offset - start, blockBytes + maxValueBytes);
      if (block === null) return false;
    } else block.wasRecentlyHit = true;
    const value = block.bytes.subarray(start, start + length);
    if (crc32(value) !== checksum) {
      this.#blocks.delete(number);
      return false;
    }
    target.set(value, at);
    return true;
  }

  #recordCacheMissAndCheckRepeat(number: number): boolean {
    if (this.#blocksOfRecentCacheMisses.includes(number)) return true;
    this.#blocksOfRecentCacheMisses[this.#nextIndexInRecentMisses] = number;
    this.#nextIndexInRecentMisses = (this.#nextIndexInRecentMisses + 1) % MAX_RECENT_MISSES;
    return false;
  }

  /**
   * Loads a block into the cache. Returns null if the cache is full and its oldest block was used recently, or if the
   * read fails. The caller then reads its value directly.
   */
  #tryLoadBlockIntoCache(
    number: number,
    values: BufferedAppendFile,
    offset: number,
    maxBytes: number,
  ): Block | null {
    const length = Math.min(maxBytes, values.writtenBytes - offset);
    const isFull = this.#blocks.size === ALGORITHM_THRESHOLDS.readAheadBlocks && !this.#blocks.has(number);
    const dropped = isFull ? (this.#blocks.keys().next().value as number) : number;
    const oldest = this.#blocks.get(dropped);
    this.#blocks.delete(dropped);
    if (isFull && oldest?.wasRecentlyHit === true) {
      oldest.wasRecentlyHit = false;
      this.#blocks.set(dropped, oldest);
      return null;
    }
    const spare = oldest?.bytes;
    const bytes = spare !== undefined && spare.length >= length ? spare : Buffer.allocUnsafeSlow(length);
    try {
      values.readInto(bytes, 0, length, offset);
    } catch (error) {
      if (isCorruptionError(error)) return null;
      throw error;
    }
    const block = { bytes, length, wasRecentlyHit: false };
    this.#blocks.set(number, block);
    return block;
  }
}

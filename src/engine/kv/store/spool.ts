import { crc32 } from "node:zlib";
import { defined } from "../../../base/assert.ts";
import { combineCrc32 } from "../../../base/crc/crc-combine.ts";

/** The file behind a spool. Both methods throw RaftKvError. */
export interface SpoolFile {
  /** Fills `target[at..at+length)` with the bytes from `offset` on. */
  readInto(target: Buffer, at: number, length: number, offset: number): void;
  /** Reports that the bytes at `offset` are not those that were written. */
  damaged(offset: number): never;
}

interface Chunk {
  readonly bytes: Buffer;
  /** The offset of its first byte. */
  readonly offset: number;
  /** The buffer that `bytes` begins; null: they belong to a caller of `share`. */
  readonly whole: Buffer | null;
}

/** Chunks that were written are filled again: they are still in the CPU's cache, and the garbage collector has less to do. */
const spare: Buffer[] = [];
const MAX_SPARE = 4;
const MAX_SPARE_BYTES = 256 * 1024;

/**
 * Bytes that are only appended to. They stay in memory until storage has written them to a file, so appending never waits for a
 * disk, and never fails. Without storage, as in tests, all of them stay.
 */
export class Spool {
  file: SpoolFile | null = null;
  /** What is not in the file yet, and the chunk that is being filled. */
  readonly #chunks: Chunk[] = [];
  #size: number;
  #writtenBytes: number;
  #checksum: number;
  /** How many bytes `#checksum` covers. */
  #summedBytes: number;
  #isOpen = false;
  #isLastShared = false;

  /** `size` and `checksum`: of what the file has already. */
  constructor(size = 0, checksum = 0) {
    this.#size = size;
    this.#writtenBytes = size;
    this.#summedBytes = size;
    this.#checksum = checksum;
  }

  get size(): number {
    return this.#size;
  }

  get writtenBytes(): number {
    return this.#writtenBytes;
  }

  /** The CRC-32 of all bytes. */
  get checksum(): number {
    const last = this.#chunks.at(-1);
    if (last !== undefined && this.#summedBytes < this.#size) {
      const added = last.bytes.subarray(this.#summedBytes - last.offset, this.#size - last.offset);
      this.#checksum = crc32(added, this.#checksum);
      this.#summedBytes = this.#size;
    }
    return this.#checksum;
  }

  /** Whether a chunk is complete and not written. */
  get hasFullChunk(): boolean {
    return this.#chunks.length > Number(this.#isOpen);
  }

  /** The buffer that the last `reserve` has made room in. */
  get tail(): Buffer {
    return (this.#chunks.at(-1) as Chunk).bytes;
  }

  /** Appends `length` bytes, which the caller must fill at once. Returns where they begin in `tail`. */
  reserve(length: number, chunkBytes: number): number {
    let last = this.#chunks.at(-1);
    if (!this.#isOpen || last === undefined || this.#size + length > last.offset + last.bytes.length) {
      this.closeChunk();
      // A small store takes little memory, and so does a small value between large ones.
      const size = Math.max(
        length,
        Math.min(chunkBytes, Math.max(4096, this.#isLastShared ? 0 : this.#size)),
      );
      this.#isLastShared = false;
      const whole = spare.at(-1)?.length === size ? (spare.pop() as Buffer) : Buffer.allocUnsafeSlow(size);
      last = { bytes: whole, whole, offset: this.#size };
      this.#chunks.push(last);
      this.#isOpen = true;
    }
    this.#size += length;
    return this.#size - length - last.offset;
  }

  /** Appends bytes without copying them. They must never change. `checksum` is their CRC-32. */
  share(bytes: Buffer, checksum: number): void {
    this.closeChunk();
    this.#chunks.push({ bytes, whole: null, offset: this.#size });
    this.#checksum = combineCrc32(this.#checksum, checksum, bytes.length);
    this.#size += bytes.length;
    this.#summedBytes = this.#size;
    this.#isLastShared = true;
  }

  /** Lets the last chunk be written and dropped, although it is not full. */
  closeChunk(): void {
    if (!this.#isOpen) return;
    void this.checksum;
    const { bytes, whole, offset } = this.#chunks.pop() as Chunk;
    this.#chunks.push({ bytes: bytes.subarray(0, this.#size - offset), whole, offset });
    this.#isOpen = false;
    this.wrote(this.#writtenBytes);
  }

  /** Returns the bytes that the file lacks, of full chunks or before `end`. They stay as they are until `wrote` covers them. */
  unwritten(end: number): readonly Buffer[] {
    return this.#chunks.flatMap(({ bytes, offset }, number) => {
      const isFull = number < this.#chunks.length - Number(this.#isOpen);
      const [from, until] = [Math.max(0, this.#writtenBytes - offset), isFull ? bytes.length : end - offset];
      return from < until ? [bytes.subarray(from, until)] : [];
    });
  }

  /** Records that the file has so many bytes, and can be read. */
  wrote(size: number): void {
    this.#writtenBytes = size;
    for (let first = this.#chunks[0]; this.hasFullChunk && first !== undefined; first = this.#chunks[0]) {
      if (first.offset + first.bytes.length > size) return;
      this.#chunks.shift();
      const { whole } = first;
      if (whole !== null && whole.length <= MAX_SPARE_BYTES && spare.push(whole) > MAX_SPARE) spare.shift();
    }
  }

  /** Fills `target[at..at+length)` with the bytes from `offset` on. */
  readInto(target: Buffer, at: number, length: number, offset: number): void {
    let end = offset + length;
    for (let number = this.#chunks.length - 1; number >= 0 && end > offset; number--) {
      const chunk = this.#chunks[number] as Chunk;
      if (chunk.offset >= end) continue;
      const start = Math.max(offset, chunk.offset);
      chunk.bytes.copy(target, at + start - offset, start - chunk.offset, end - chunk.offset);
      end = start;
    }
    if (end > offset)
      defined(this.file, "what has left memory is in a file").readInto(target, at, end - offset, offset);
  }
}

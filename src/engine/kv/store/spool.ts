import { crc32 } from "node:zlib";
import { requireDefined } from "../../../base/assert.ts";
import { combineCrc32 } from "../../../base/crc/crc-combine.ts";

/** Reads the part of a BufferedAppendFile that is already on disk. Failures are thrown as RaftKvError. */
export interface BackingFileReader {
  /** Fills `target[at..at+length)` with the bytes from `offset` on. May throw ColdValueError (kv/cold-values.ts). */
  readInto(target: Buffer, at: number, length: number, offset: number): void;
  /** Begins to load bytes that will be read soon. Never fails. */
  fetchAhead?(offset: number, length: number): void;
  /** Throws the error for a checksum mismatch at `offset`. */
  throwCorruption(offset: number): never;
}

interface Chunk {
  readonly bytes: Buffer;
  /** The offset of the chunk's first byte in the file. */
  readonly fileOffset: number;
}

/**
 * An append-only byte stream with a write-behind buffer. Bytes stay in memory until storage has written them to the
 * file, so appending never blocks or fails. Without a file, as in tests, all bytes stay in memory.
 */
export class BufferedAppendFile {
  file: BackingFileReader | null = null;
  /** The unwritten chunks, including the one being filled. */
  readonly #chunks: Chunk[] = [];
  #size: number;
  #writtenBytes: number;
  #checksum: number;
  /** How many bytes `#checksum` covers. */
  #checksummedBytes: number;
  #hasOpenChunk = false;
  #isLastChunkZeroCopy = false;

  /** `size` and `checksum` describe the file's existing content. */
  constructor(size = 0, checksum = 0) {
    this.#size = size;
    this.#writtenBytes = size;
    this.#checksummedBytes = size;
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
    if (last !== undefined && this.#checksummedBytes < this.#size) {
      const added = last.bytes.subarray(
        this.#checksummedBytes - last.fileOffset,
        this.#size - last.fileOffset,
      );
      this.#checksum = crc32(added, this.#checksum);
      this.#checksummedBytes = this.#size;
    }
    return this.#checksum;
  }

  /** Whether a complete chunk is waiting to be written to the file. */
  get hasFullChunk(): boolean {
    return this.#chunks.length > Number(this.#hasOpenChunk);
  }

  /** The buffer into which the caller writes its bytes after calling `allocateBytesInLastChunk`. */
  get lastChunkBuffer(): Buffer {
    return (this.#chunks.at(-1) as Chunk).bytes;
  }

  /**
   * Reserves `length` bytes at the end of the stream, and returns their offset in `lastChunkBuffer`. The caller must fill them
   * immediately.
   */
  allocateBytesInLastChunk(length: number, chunkBytes: number): number {
    let last = this.#chunks.at(-1);
    if (
      !this.#hasOpenChunk ||
      last === undefined ||
      this.#size + length > last.fileOffset + last.bytes.length
    ) {
      this.closeChunk();
      // The chunk size grows with the file, so that a small store wastes little memory. A chunk that follows a
      // zero-copy value is small too. Every zero-copy value closes the open chunk, so a series of them would leave
      // large chunks nearly empty.
      const size = Math.max(
        length,
        Math.min(chunkBytes, Math.max(4096, this.#isLastChunkZeroCopy ? 0 : this.#size)),
      );
      this.#isLastChunkZeroCopy = false;
      last = { bytes: Buffer.allocUnsafeSlow(size), fileOffset: this.#size };
      this.#chunks.push(last);
      this.#hasOpenChunk = true;
    }
    this.#size += length;
    return this.#size - length - last.fileOffset;
  }

  /** Appends bytes without copying them. They must never change. `checksum` is their CRC-32. */
  appendZeroCopy(bytes: Buffer, checksum: number): void {
    this.closeChunk();
    this.#chunks.push({ bytes, fileOffset: this.#size });
    this.#checksum = combineCrc32(this.#checksum, checksum, bytes.length);
    this.#size += bytes.length;
    this.#checksummedBytes = this.#size;
    this.#isLastChunkZeroCopy = true;
  }

  /** Closes the last chunk before it is full, so that it can be written to the file and freed. */
  closeChunk(): void {
    if (!this.#hasOpenChunk) return;
    void this.checksum;
    const { bytes, fileOffset } = this.#chunks.pop() as Chunk;
    this.#chunks.push({ bytes: bytes.subarray(0, this.#size - fileOffset), fileOffset });
    this.#hasOpenChunk = false;
    this.markWritten(this.#writtenBytes);
  }

  /** Returns the buffers to write next: all complete chunks, and the incomplete last chunk up to file offset `end`. */
  unwrittenBuffers(end: number): readonly Buffer[] {
    return this.#chunks.flatMap(({ bytes, fileOffset }, number) => {
      const isFull = number < this.#chunks.length - Number(this.#hasOpenChunk);
      const [from, until] = [
        Math.max(0, this.#writtenBytes - fileOffset),
        isFull ? bytes.length : end - fileOffset,
      ];
      return from < until ? [bytes.subarray(from, until)] : [];
    });
  }

  /** Records that the first `size` bytes are readable from the file, and releases their chunks. */
  markWritten(size: number): void {
    this.#writtenBytes = size;
    for (let first = this.#chunks[0]; this.hasFullChunk && first !== undefined; first = this.#chunks[0]) {
      if (first.fileOffset + first.bytes.length > size) return;
      this.#chunks.shift();
    }
  }

  /** Fills `target[at..at+length)` with the bytes from `offset` on. */
  readInto(target: Buffer, at: number, length: number, offset: number): void {
    let end = offset + length;
    for (let number = this.#chunks.length - 1; number >= 0 && end > offset; number--) {
      const chunk = this.#chunks[number] as Chunk;
      if (chunk.fileOffset >= end) continue;
      const start = Math.max(offset, chunk.fileOffset);
      chunk.bytes.copy(target, at + start - offset, start - chunk.fileOffset, end - chunk.fileOffset);
      end = start;
    }
    if (end > offset)
      requireDefined(this.file, "what has left memory is in a file").readInto(
        target,
        at,
        end - offset,
        offset,
      );
  }
}

import { randomUUID } from "node:crypto";
import { readSync, writeSync } from "node:fs";
import { open, rename, rm } from "node:fs/promises";
import { binarySearchFirst } from "../../base/bisect.ts";
import { describeError, errnoOf, RaftKvError } from "../../base/errors.ts";
import type { SegmentSet } from "../../engine/kv/store/segment-set.ts";
import type { BufferedAppendFile, BackingFileReader } from "../../engine/kv/store/spool.ts";
import { SEGMENT_PARTS } from "../../engine/kv/store/value-segment.ts";
import type { ReadableFile } from "../../engine/storage/fs/file-system.ts";

/** Maps a contiguous range of a segment's bytes to its location in the scratch file. */
interface ExtentStart {
  readonly offsetInSegment: number;
  readonly offsetInFile: number;
}

/** The file operations that `ScratchFile` needs. The simulator implements them in memory. */
export interface ScratchHandle extends Pick<ReadableFile, "readInto" | "close"> {
  append(bytes: Uint8Array): void;
  sync(): Promise<void>;
  rename(path: string): Promise<void>;
}

/**
 * A temporary file for the values of a state that is being restored. Unless created with `keepsName`, the file is
 * unlinked right after it is opened, so that a killed process leaves no secrets behind. Methods fail with RaftKvError
 * "diskFull" or "io".
 */
export class ScratchFile implements ReadableFile {
  size = 0;
  readonly #directory: string;
  readonly #file: ScratchHandle;
  readonly #extentsByBufferedFile = new Map<BufferedAppendFile, ExtentStart[]>();

  constructor(directory: string, file: ScratchHandle) {
    this.#directory = directory;
    this.#file = file;
  }

  static async create(directory: string, keepsName = false): Promise<ScratchFile> {
    const path = `${directory}/raftkv-restore-${randomUUID().slice(0, 8)}.tmp`;
    try {
      const file = await open(path, "ax+", keepsName ? undefined : 0o600);
      if (!keepsName) await rm(path);
      return new ScratchFile(directory, {
        append(bytes) {
          for (let at = 0; at < bytes.length;) at += writeSync(file.fd, bytes, at);
        },
        readInto: (target, at, maxBytes, offset) => readSync(file.fd, target, at, maxBytes, offset),
        sync: () => file.datasync(),
        rename: (to) => rename(path, to),
        close: () => file.close().then(() => rm(path, { force: true })),
      });
    } catch (error) {
      throw scratchFileError(directory, error);
    }
  }

  /** Appends synchronously, because copying to the page cache is faster than a handoff to another thread. */
  append(bytes: Uint8Array): void {
    try {
      this.#file.append(bytes);
    } catch (error) {
      throw scratchFileError(this.#directory, error);
    }
    this.size += bytes.length;
  }

  /**
   * Starts to sync the finished file. Returns a function that awaits the sync and renames the file. The file must have
   * been created with `keepsName`, because an unlinked file cannot be renamed.
   */
  startSyncAndGetRenameFunction(): (path: string) => Promise<boolean> {
    const synced = this.#file.sync().then(
      () => null,
      (error: unknown) => scratchFileError(this.#directory, error),
    );
    return async (path) => {
      const error = await synced;
      if (error !== null) throw error;
      // The rename fails if the file was already moved, or `path` is on another file system.
      return this.#file.rename(path).then(
        () => true,
        () => false,
      );
    };
  }

  /** Segments buffer their new data in chunks of memory. This moves every chunk that is full to the scratch file. */
  spillFullChunks(segments: SegmentSet): void {
    for (const spool of segments
      .takeSegmentsToFlush()
      .flatMap((segment) => SEGMENT_PARTS.map((part) => segment[part]))) {
      const extents = this.#extentsByBufferedFile.getOrInsert(spool, []);
      spool.file ??= this.#createExtentReader(extents);
      for (const bytes of spool.unwrittenBuffers(0)) {
        extents.push({ offsetInSegment: spool.writtenBytes, offsetInFile: this.size });
        this.append(bytes);
        spool.markWritten(spool.writtenBytes + bytes.length);
      }
    }
  }

  async read(offset: number, maxBytes: number): Promise<Uint8Array> {
    const bytes = Buffer.allocUnsafe(maxBytes);
    return bytes.subarray(0, this.readInto(bytes, 0, maxBytes, offset));
  }

  readInto(target: Uint8Array, at: number, maxBytes: number, offset: number): number {
    try {
      return this.#file.readInto(target, at, maxBytes, offset);
    } catch (error) {
      throw scratchFileError(this.#directory, error);
    }
  }

  async close(): Promise<void> {
    await this.#file.close();
  }

  #createExtentReader(extents: readonly ExtentStart[]): BackingFileReader {
    const damaged = (): never => {
      throw scratchFileError(this.#directory, "it does not have what was written");
    };
    return {
      throwCorruption: damaged,
      readInto: (target, at, length, offset) => {
        let end = offset + length;
        for (let number = lastExtentIndexBefore(extents, end); end > offset; number--) {
          const extent = extents[number] ?? damaged();
          const start = Math.max(offset, extent.offsetInSegment);
          const position = extent.offsetInFile + start - extent.offsetInSegment;
          if (this.readInto(target, at + start - offset, end - start, position) < end - start) damaged();
          end = start;
        }
      },
    };
  }
}

/** Returns the array index of the last extent that begins before the segment offset `end`. */
function lastExtentIndexBefore(extents: readonly ExtentStart[], end: number): number {
  return (
    binarySearchFirst(0, extents.length, (at) => (extents[at] as ExtentStart).offsetInSegment >= end) - 1
  );
}

function scratchFileError(directory: string, cause: unknown): RaftKvError {
  const isFull = ["ENOSPC", "EDQUOT"].includes(errnoOf(cause));
  const message = `a temporary file in ${directory} cannot be used: ${describeError(cause)}`;
  return new RaftKvError(isFull ? "diskFull" : "io", message, { cause });
}

import type { FileSystem } from "../fs/file-system.ts";
import { openFileFromOffset, SEGMENT_CHUNK_BYTES, ChecksumVerifier } from "./segment-reading.ts";
import type { PathWithSizeAndChecksum } from "../snapshot/snapshot-stream.ts";

/** Reads the files of all segments a chunk at a time, to find damage in data that no client reads. */
export class SegmentScrubber {
  readonly #fs: FileSystem;
  readonly #markForRepairIfDamaged: (path: string, error: unknown) => boolean;
  /** The files left in this pass, as a stack with the next one at the end. */
  #remainingFiles: PathWithSizeAndChecksum[] = [];
  #verifier: ChecksumVerifier | null = null;

  /** If `onError` returns true, the error counts as handled, and scrubbing continues with the next file. */
  constructor(fs: FileSystem, onError: (path: string, error: unknown) => boolean) {
    this.#markForRepairIfDamaged = onError;
    this.#fs = fs;
  }

  /**
   * Verifies the next chunk of the segment files in `named`, which the caller must protect from deletion meanwhile.
   * Resolves to whether all files have been scanned. Rejects with file system errors.
   */
  async verifyNextChunk(named: readonly PathWithSizeAndChecksum[]): Promise<boolean> {
    if (this.#remainingFiles.length === 0) this.#remainingFiles = named.toReversed();
    for (let left = SEGMENT_CHUNK_BYTES; left > 0;) {
      const next = this.#remainingFiles.at(-1);
      if (next === undefined) break;
      const check = (this.#verifier ??= new ChecksumVerifier(next.path, next.sizeAndChecksum));
      try {
        if (named.some(({ path }) => path === next.path)) {
          const { file } = await openFileFromOffset(this.#fs, next.path, next.sizeAndChecksum.size);
          const length = Math.min(left, check.remainingBytes);
          left -= length;
          check.addChunk(await file.read(check.consumedBytes, length).finally(() => file.close()));
          if (check.remainingBytes > 0) break;
        }
      } catch (error) {
        if (!this.#markForRepairIfDamaged(next.path, error)) throw error;
      }
      this.#remainingFiles.pop();
      this.#verifier = null;
    }
    return this.#remainingFiles.length === 0;
  }
}

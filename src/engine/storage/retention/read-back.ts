import { crc32 } from "node:zlib";
import type { SizeAndChecksum } from "../../kv/store/value-segment.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { corruptFileError } from "../refusal.ts";
import type { PathWithSizeAndChecksum } from "../snapshot/snapshot-stream.ts";
import { openFileFromOffset, SEGMENT_CHUNK_BYTES } from "../values/segment-reading.ts";

const EMPTY_SIZE_AND_CHECKSUM: SizeAndChecksum = { size: 0, checksum: 0 };

/**
 * Reads newly written segment bytes back once, and verifies their checksums. Until then, a one-member cluster needs its
 * old log files as the only other copy of those values.
 */
export class ReadBackVerifier {
  readonly #fs: FileSystem;
  readonly #tryHandleError: (path: string, error: unknown) => boolean;
  /** The verified prefix of each file, by path. It stays valid because segments are append-only. */
  #verifiedPortionByPath = new Map<string, SizeAndChecksum>();

  /**
   * `onError` is called when a file fails verification. It returns true if it has marked the file as damaged. If it
   * returns false, `continueVerifying` rejects with the error.
   */
  constructor(fs: FileSystem, onError: (path: string, error: unknown) => boolean) {
    this.#fs = fs;
    this.#tryHandleError = onError;
  }

  /**
   * Verifies the next chunk. Resolves to true once every file is verified or marked as damaged. Rejects with file
   * system errors.
   */
  async continueVerifying(files: readonly PathWithSizeAndChecksum[]): Promise<boolean> {
    const next = files.find(
      ({ path, sizeAndChecksum }) => this.#verifiedPortionOf(path).size < sizeAndChecksum.size,
    );
    if (next === undefined) {
      this.#verifiedPortionByPath = new Map(files.map(({ path }) => [path, this.#verifiedPortionOf(path)]));
      return true;
    }
    try {
      this.#verifiedPortionByPath.set(next.path, await this.#verifyNextChunk(next));
    } catch (error) {
      if (!this.#tryHandleError(next.path, error)) throw error;
      this.#verifiedPortionByPath.set(next.path, next.sizeAndChecksum);
    }
    return false;
  }

  #verifiedPortionOf(path: string): SizeAndChecksum {
    return this.#verifiedPortionByPath.get(path) ?? EMPTY_SIZE_AND_CHECKSUM;
  }

  async #verifyNextChunk({ path, sizeAndChecksum }: PathWithSizeAndChecksum): Promise<SizeAndChecksum> {
    const before = this.#verifiedPortionOf(path);
    const size = Math.min(sizeAndChecksum.size, before.size + SEGMENT_CHUNK_BYTES);
    const { file } = await openFileFromOffset(this.#fs, path, sizeAndChecksum.size);
    const bytes = await file.read(before.size, size - before.size).finally(() => file.close());
    const checksum = crc32(bytes, before.checksum);
    if (size === sizeAndChecksum.size && checksum !== sizeAndChecksum.checksum)
      throw corruptFileError(path, null, "the checksum does not match");
    return { size, checksum };
  }
}

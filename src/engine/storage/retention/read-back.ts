import { crc32 } from "node:zlib";
import type { FileSum } from "../../kv/store/value-segment.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { corrupted } from "../refusal.ts";
import type { StreamedFile } from "../snapshot/snapshot-stream.ts";
import { openPart, PIECE_BYTES } from "../values/segment-reading.ts";

const NOTHING: FileSum = { size: 0, checksum: 0 };

/**
 * Verifies each segment byte once after it was written. Until then, a single member's old log files have the only other
 * copy of its values.
 */
export class ReadBack {
  readonly #fs: FileSystem;
  readonly #onError: (path: string, error: unknown) => boolean;
  /** The verified prefix of each file, by path. It stays valid because segments are append-only. */
  #read = new Map<string, FileSum>();

  /** `onError` returns whether it has marked the file as damaged. */
  constructor(fs: FileSystem, onError: (path: string, error: unknown) => boolean) {
    this.#fs = fs;
    this.#onError = onError;
  }

  /** Checks the next chunk. Resolves to whether each of the files is read or marked as damaged. Rejects as FileSystem. */
  async step(files: readonly StreamedFile[]): Promise<boolean> {
    const next = files.find(({ path, sum }) => this.#partOf(path).size < sum.size);
    if (next === undefined) {
      this.#read = new Map(files.map(({ path }) => [path, this.#partOf(path)]));
      return true;
    }
    try {
      this.#read.set(next.path, await this.#readPiece(next));
    } catch (error) {
      if (!this.#onError(next.path, error)) throw error;
      this.#read.set(next.path, next.sum);
    }
    return false;
  }

  #partOf(path: string): FileSum {
    return this.#read.get(path) ?? NOTHING;
  }

  async #readPiece({ path, sum }: StreamedFile): Promise<FileSum> {
    const before = this.#partOf(path);
    const size = Math.min(sum.size, before.size + PIECE_BYTES);
    const { file } = await openPart(this.#fs, path, sum.size);
    const bytes = await file.read(before.size, size - before.size).finally(() => file.close());
    const checksum = crc32(bytes, before.checksum);
    if (size === sum.size && checksum !== sum.checksum)
      throw corrupted(path, null, "the checksum does not match");
    return { size, checksum };
  }
}

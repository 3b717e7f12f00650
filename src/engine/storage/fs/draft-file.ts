import type { AppendableFile, FileSystem } from "./file-system.ts";
import { removeFile } from "./removal.ts";

/**
 * A large file is synced each time it has grown by this much. One big sync would stall the log's fsyncs on the same
 * disk for long enough to cause an election.
 */
const SYNC_EVERY_BYTES = 4 * 1024 * 1024;

/**
 * A large file that is written in the background under a temporary name. The caller renames it after `finish`. Calls
 * must not overlap. After a call has failed, only `abandon` may be called.
 */
export class TempFileWriter {
  readonly path: string;
  readonly #fs: FileSystem;
  readonly #file: AppendableFile;
  #syncedBytes = 0;
  #isOpen = true;

  private constructor(fs: FileSystem, path: string, file: AppendableFile) {
    this.path = path;
    this.#fs = fs;
    this.#file = file;
  }

  /** Creates the file. Replaces one that an interrupted attempt has left at `path`. */
  static async create(fs: FileSystem, path: string): Promise<TempFileWriter> {
    await removeFile(fs, path, "neverUsed");
    return new TempFileWriter(fs, path, await fs.openAppend(path));
  }

  /** The number of bytes written so far. */
  get size(): number {
    return this.#file.size;
  }

  /** Appends the data. Syncs the file from time to time. */
  async append(data: Uint8Array | string): Promise<void> {
    await this.#file.append(data);
    if (this.size - this.#syncedBytes >= SYNC_EVERY_BYTES) await this.#sync();
  }

  /** Makes the content durable and closes the file. */
  async finish(): Promise<void> {
    await this.#sync();
    await this.#close();
  }

  /** Deletes the file, finished or not. */
  async abandon(): Promise<void> {
    await this.#close();
    await removeFile(this.#fs, this.path, "neverUsed");
  }

  async #sync(): Promise<void> {
    const { size } = this;
    await this.#file.sync();
    this.#syncedBytes = size;
  }

  async #close(): Promise<void> {
    if (!this.#isOpen) return;
    this.#isOpen = false;
    await this.#file.close();
  }
}

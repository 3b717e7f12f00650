import { VanishedFileError, type AppendData, type AppendFile } from "../fs/file-system.ts";

/** A segment file that is open for appending. Syncs may overlap appends, but only one sync runs at a time. */
export class GrowingFile {
  readonly #file: AppendFile;
  /** The latest sync. It stays rejected after a failure, because the kernel reports a lost write only once. */
  #lastSync: Promise<void> = Promise.resolve();
  #sizeAtLastSync = 0;
  #isClosed = false;

  constructor(file: AppendFile) {
    this.#file = file;
  }

  get size(): number {
    return this.#file.size;
  }

  /** The bytes appended since the last sync began. */
  get dirtyBytes(): number {
    return this.#isClosed ? 0 : this.size - this.#sizeAtLastSync;
  }

  append(data: AppendData): Promise<void> {
    return this.#file.append(data);
  }

  /** Makes the appended data durable. Also rejects if an earlier sync or write-back has failed. */
  sync(): Promise<void> {
    return this.#afterLastSync(() => this.#file.sync());
  }

  /**
   * Flushes early, to shorten the next `sync`. A deleted file is not an error here, because the segment may still be
   * repaired before that `sync`.
   */
  writeBack(): Promise<void> {
    return this.#afterLastSync(() => this.#file.sync().catch(ignoreVanished));
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    await this.#lastSync.catch(() => {});
    await this.#file.close();
  }

  #afterLastSync(sync: () => Promise<void>): Promise<void> {
    this.#sizeAtLastSync = this.size;
    this.#lastSync = this.#lastSync.then(sync);
    return this.#lastSync;
  }
}

function ignoreVanished(error: unknown): void {
  if (!(error instanceof VanishedFileError)) throw error;
}

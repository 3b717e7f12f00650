import { VanishedFileError, type AppendData, type AppendFile } from "../fs/file-system.ts";

/** A file of a segment that is open for appending. Its syncs run beside the appends, one after the other. */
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

  /** Flushes early, to shorten the next `sync`. Tolerates a deleted file, because its segment may be repaired before then. */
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

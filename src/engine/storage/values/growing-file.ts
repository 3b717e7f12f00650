/**
 * Flushes a segment file in the background as it grows (rule G13). No append waits for such a flush. A checkpoint still
 * fsyncs each file itself, and fails if a background flush of that file has failed.
 */
import {
  VanishedFileError,
  type CacheHint,
  type DataToAppend,
  type AppendableFile,
} from "../fs/file-system.ts";

/** A segment file that is open for appending. Syncs may overlap appends, but only one sync runs at a time. */
export class GrowingFile {
  readonly #file: AppendableFile;
  /**
   * The promise of the latest sync. Syncs are chained, so after one failure all later ones reject too. This is
   * deliberate: the kernel reports a lost write only once, so another fsync could falsely succeed.
   */
  #syncQueueTail: Promise<void> = Promise.resolve();
  #cachedBytesAtLastSync = 0;
  #isClosed = false;

  constructor(file: AppendableFile) {
    this.#file = file;
  }

  get size(): number {
    return this.#file.size;
  }

  /** The bytes appended to the page cache since the last sync began. */
  get dirtyBytes(): number {
    return this.#isClosed ? 0 : this.#cachedBytes - this.#cachedBytesAtLastSync;
  }

  get #cachedBytes(): number {
    return this.size - (this.#file.directBytes ?? 0);
  }

  append(data: DataToAppend, hint?: CacheHint): Promise<void> {
    return this.#file.append(data, hint);
  }

  /** Makes the appended data durable. Also rejects if an earlier sync or write-back has failed. */
  sync(): Promise<void> {
    return this.#enqueueSync(() => this.#file.sync());
  }

  /**
   * Flushes the data written so far, only to make the next `sync` faster. It does not promise durability, so unlike
   * `sync` it does not fail if somebody has deleted the file. A repair may replace the lost file before the next
   * `sync`.
   */
  flushDirtyPages(): Promise<void> {
    return this.#enqueueSync(() => this.#file.sync().catch(ignoreVanishedFileError));
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    await this.#syncQueueTail.catch(() => {});
    await this.#file.close();
  }

  #enqueueSync(sync: () => Promise<void>): Promise<void> {
    this.#cachedBytesAtLastSync = this.#cachedBytes;
    this.#syncQueueTail = this.#syncQueueTail.then(sync);
    return this.#syncQueueTail;
  }
}

function ignoreVanishedFileError(error: unknown): void {
  if (!(error instanceof VanishedFileError)) throw error;
}

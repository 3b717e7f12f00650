import { VanishedFileError, type DataToAppend, type AppendableFile } from "../fs/file-system.ts";

/** A segment file that is open for appending. Syncs may overlap appends, but only one sync runs at a time. */
export class GrowingFile {
  readonly #file: AppendableFile;
  /**
   * The promise of the latest sync. After one failure, all later syncs reject too. A later fsync could falsely succeed,
   * because the kernel reports a lost write only once.
   */
  #syncQueueTail: Promise<void> = Promise.resolve();
  #sizeAtLastSync = 0;
  #isClosed = false;

  constructor(file: AppendableFile) {
    this.#file = file;
  }

  get size(): number {
    return this.#file.size;
  }

  /** The bytes appended since the last sync began. */
  get dirtyBytes(): number {
    return this.#isClosed ? 0 : this.size - this.#sizeAtLastSync;
  }

  append(data: DataToAppend): Promise<void> {
    return this.#file.append(data);
  }

  /** Makes the appended data durable. Also rejects if an earlier sync or write-back has failed. */
  sync(): Promise<void> {
    return this.#enqueueSync(() => this.#file.sync());
  }

  /**
   * Syncs the data written so far, so that the next `sync` is faster. Unlike `sync`, it does not fail if somebody has
   * deleted the file. The data need not be durable yet, and a repair may replace the lost file before the next `sync`.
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
    this.#sizeAtLastSync = this.size;
    this.#syncQueueTail = this.#syncQueueTail.then(sync);
    return this.#syncQueueTail;
  }
}

function ignoreVanishedFileError(error: unknown): void {
  if (!(error instanceof VanishedFileError)) throw error;
}

/**
 * A size-limited file of text records, for diagnostic data such as the journal. The caller also keeps all records in
 * memory, so nothing waits for this file, and its errors are not fatal. Records are appended. A full file is rewritten
 * from memory.
 */
import { describeError, raftKvErrorOrRethrow } from "../../base/errors.ts";
import type { Clock, Timer } from "../../base/clock.ts";
import { replaceFile, temporaryPath } from "../../engine/storage/fs/durable-files.ts";
import type { FileSystem } from "../../engine/storage/fs/file-system.ts";
import { removeFile } from "../../engine/storage/fs/removal.ts";
import { decodeTextRecord, encodeTextRecord } from "../../engine/storage/text-record.ts";

const SAVE_RETRY_DELAY_MS = 2000;
/** How long `close` waits for pending writes during shutdown. */
const CLOSE_TIMEOUT_MS = 500;
const NEWLINE = 0x0a;

export interface LoadedTextRecords {
  /** JSON texts, in the order in which they were written. */
  readonly records: readonly string[];
  /** Whether the file has corrupt records. A torn last line does not count. */
  readonly isDamaged: boolean;
}

export interface DiagnosticRecordFileOptions {
  readonly fs: FileSystem;
  readonly clock: Clock;
  readonly path: string;
  /**
   * The file is rewritten when it would exceed this size. The limit must be well above the total size of
   * `getRecordsForRewrite()`. A rewrite temporarily needs disk space for a second copy of those records.
   */
  readonly maxBytes: number;
  /**
   * Called once with the file's records, before anything is written. If the read fails, it is retried, and the file is
   * not overwritten.
   */
  readonly onLoaded: (found: LoadedTextRecords) => void;
  /** Called when a read or write fails, but only once for consecutive failures. */
  readonly onIoError: (why: string) => void;
  /** Called when the file is rewritten. Returns all records that the new file must contain. */
  readonly getRecordsForRewrite: () => readonly string[];
}

export class DiagnosticRecordFile {
  readonly #options: DiagnosticRecordFileOptions;
  /** The size of the file's intact records after the last load or write, or null until the file is loaded. */
  #fileBytes: number | null = null;
  /** The records waiting to be appended, or null if the whole file must be rewritten. */
  #pendingRecords: Buffer[] | null = [];
  #unwrittenBytes = 0;
  #pendingSave: Promise<void> | null = null;
  #retryTimer: Timer | null = null;
  #lastError: string | null = null;
  #isClosed = false;

  constructor(parts: DiagnosticRecordFileOptions) {
    this.#options = parts;
    this.#scheduleSave();
  }

  /** The reason why the file could not be loaded or saved, or null if there is no problem. */
  get fileError(): string | null {
    return this.#lastError ?? (this.#fileBytes === null ? `${this.#options.path} is not read yet` : null);
  }

  append(json: string): void {
    if (this.#isClosed) return;
    const record = encodeTextRecord(json);
    this.#pendingRecords?.push(record);
    this.#unwrittenBytes += record.length;
    if (this.#unwrittenBytes > this.#options.maxBytes) this.#pendingRecords = null;
    if (this.#retryTimer === null) this.#scheduleSave();
  }

  /** Makes the next save rewrite the whole file, to remove invalid records from it. */
  requestRewrite(): void {
    this.#pendingRecords = null;
  }

  /** Tries to save the pending records, and waits at most CLOSE_TIMEOUT_MS. */
  async close(): Promise<void> {
    if (!this.#isClosed) this.#scheduleSave();
    this.#isClosed = true;
    const late = Promise.withResolvers<void>();
    const timer = this.#options.clock.setTimer(CLOSE_TIMEOUT_MS, late.resolve);
    await Promise.race([this.#pendingSave, late.promise]);
    timer.cancel();
  }

  #scheduleSave(): void {
    this.#retryTimer?.cancel();
    this.#retryTimer = null;
    this.#pendingSave ??= Promise.resolve().then(() => this.#save());
  }

  async #save(): Promise<void> {
    const { clock, maxBytes, onIoError } = this.#options;
    try {
      if (this.#fileBytes === null) await this.#load();
      while (this.#pendingRecords?.length !== 0) {
        const fits = (this.#fileBytes ?? 0) + this.#unwrittenBytes <= maxBytes;
        const records = fits ? this.#pendingRecords : null;
        [this.#pendingRecords, this.#unwrittenBytes] = [[], 0];
        await (records === null ? this.#rewrite() : this.#append(records));
      }
      this.#lastError = null;
    } catch (error) {
      const why = describeError(raftKvErrorOrRethrow(error));
      this.#pendingRecords = null;
      if (!this.#isClosed) this.#retryTimer = clock.setTimer(SAVE_RETRY_DELAY_MS, () => this.#scheduleSave());
      if (this.#lastError === null) onIoError(why);
      this.#lastError = why;
    }
    this.#pendingSave = null;
  }

  async #load(): Promise<void> {
    const { fs, path, maxBytes, onLoaded } = this.#options;
    const found = await readRecords(fs, path, maxBytes);
    this.#fileBytes = found.intactBytes;
    onLoaded(found);
  }

  async #append(records: readonly Buffer[]): Promise<void> {
    const file = await this.#options.fs.openAppend(this.#options.path);
    try {
      // An unexpected size means that the file is torn, damaged or deleted. Setting `#pendingRecords` to null requests
      // a rewrite.
      if (file.size !== this.#fileBytes) return void (this.#pendingRecords = null);
      await file.append(Buffer.concat(records));
      this.#fileBytes = file.size;
      await file.sync();
    } finally {
      await file.close();
    }
  }

  async #rewrite(): Promise<void> {
    const { fs, path, getRecordsForRewrite } = this.#options;
    const content = Buffer.concat(getRecordsForRewrite().map(encodeTextRecord));
    this.#fileBytes = content.length;
    try {
      await replaceFile(fs, path, content);
    } catch (error) {
      // Remove the temporary file, because the Raft log needs any remaining disk space.
      await removeFile(fs, temporaryPath(path), "noData").catch(raftKvErrorOrRethrow);
      throw error;
    }
  }
}

/**
 * Resolves to the intact records of a file, or to no records if the file is missing. `maxBytes` is the size limit with
 * which the file was written. Rejects with RaftKvError.
 */
export async function readRecords(
  fs: FileSystem,
  path: string,
  maxBytes: number,
): Promise<LoadedTextRecords & { readonly intactBytes: number }> {
  const file = await fs.openRead(path);
  const content = await file?.read(0, Math.min(file.size, 2 * maxBytes)).finally(() => file.close());
  const bytes = Buffer.from(content ?? []);
  const records: string[] = [];
  let [start, intactBytes] = [0, 0];
  for (let end = bytes.indexOf(NEWLINE); end >= 0; start = end + 1, end = bytes.indexOf(NEWLINE, start)) {
    const json = decodeTextRecord(bytes, start, end);
    if (json === null) continue;
    records.push(json);
    intactBytes += end + 1 - start;
  }
  const isTorn = /^[0-9a-f]{0,8}(?: .*)?$/s.test(bytes.toString("latin1", start));
  return { records, intactBytes, isDamaged: intactBytes < start || !isTorn };
}

/**
 * Keeps the files that a checkpoint has made obsolete, until the retention policy allows their deletion. The state file
 * does not list them, so startup does not replay them, and damage to them never stops a member.
 */
import { isDiskFull, nullIfRaftKvError } from "../../../base/errors.ts";
import type { LogIndex } from "../../raft/entry.ts";
import type { LogReadLimits, EntriesFromDisk } from "../../raft/batch.ts";
import type { LogPosition } from "../../raft/snapshot-position.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { removeFile } from "../fs/removal.ts";
import type { LogFile, LogOwner } from "../log/log-file.ts";
import { readEntries, readLogFileIfIntact } from "../log/log-reading.ts";
import { tryRead } from "../read-outcome.ts";
import { firstIndexOfLogFile, isLogFile } from "../server-files.ts";
import { totalFileBytes, type ReplacedFile } from "./retention-rule.ts";

/**
 * Decides how long to keep the files that a checkpoint has made obsolete. A follower or a continuous backup may still
 * need them.
 */
export interface RetentionPolicy {
  nowMs(): number;
  /** Returns the files that may be deleted now. */
  selectFilesToDelete(files: readonly ReplacedFile[]): readonly ReplacedFile[];
}

const KEEP_NOTHING: RetentionPolicy = { nowMs: () => 0, selectFilesToDelete: (files) => files };

interface OldLogFile extends ReplacedFile {
  readonly name: string;
  readonly firstIndex: LogIndex;
  /**
   * The offsets and terms of the file's entries, loaded lazily because most files are never read. Resolves to null if
   * the file is damaged or from another cluster.
   */
  cachedScanResult?: Promise<LogFile | null> | undefined;
}

export class ReplacedFiles {
  retentionPolicy = KEEP_NOTHING;
  /** Called once for each held log file that a read finds damaged. */
  onDamage: (path: string) => void = () => {};
  readonly #fs: FileSystem;
  readonly #directory: string;
  readonly #expectedLogOwner: LogOwner;
  /** The held files, oldest first. */
  #files: readonly (ReplacedFile | OldLogFile)[] = [];
  #deletionQueueTail = Promise.resolve();

  constructor(fs: FileSystem, directory: string, owner: LogOwner) {
    this.#fs = fs;
    this.#directory = directory;
    this.#expectedLogOwner = owner;
  }

  get isEmpty(): boolean {
    return this.#files.length === 0;
  }

  /** Returns the total size of the log files that contain an entry with an index of at least `from`. */
  logBytesFrom(from: LogIndex): number {
    return totalFileBytes(this.#files.filter(({ lastLogIndex }) => lastLogIndex >= from));
  }

  /**
   * Starts tracking the old log files found at startup, so that they stay available after a restart. Resolves to their
   * names.
   *
   * A crash during a snapshot's installation can leave files of a discarded log, whose entries may never have been
   * committed. So the files are accepted only if the newest one contains `base`, the entry just before the current log.
   * That proves that they belong to the current log (Log Matching, Raft §5.3).
   */
  async trackOldLogFilesAtStartup(
    replaced: readonly string[],
    base: LogPosition,
  ): Promise<readonly string[]> {
    const names = replaced.filter(isLogFile);
    const newest = names.at(-1);
    if (newest === undefined || (await this.#scanLogFile(newest))?.terms.termAt(base.index) !== base.term)
      return [];
    const files: OldLogFile[] = [];
    for (const [at, name] of names.entries()) {
      const next = names[at + 1];
      const lastIndex = next === undefined ? base.index : firstIndexOfLogFile(next) - 1;
      const bytes = (await this.#sizeOf(this.#pathOf(name))) ?? 0;
      files.push(this.#makeOldLogFileInfo(name, lastIndex, bytes, -Infinity));
    }
    this.#files = files;
    return names;
  }

  /**
   * Takes over log files that a compaction has dropped. Their entries are readable through `readLogEntries` as soon as this is
   * called. Rejects with file system errors.
   */
  async addLogFiles(logFiles: readonly LogFile[]): Promise<void> {
    const nowMs = this.retentionPolicy.nowMs();
    const filled = logFiles.filter(({ entryOffsets }) => entryOffsets.length > 0);
    await this.#trackOrDelete(
      filled.map(({ name, terms, entriesEndOffset }) =>
        this.#makeOldLogFileInfo(name, terms.lastIndex, entriesEndOffset, nowMs),
      ),
    );
    // Delete empty log files at once. A log file is named after its first index, so an empty file has the name that the
    // next new log file needs.
    for (const { name, entryOffsets } of logFiles)
      if (entryOffsets.length === 0) await removeFile(this.#fs, this.#pathOf(name), "covered");
  }

  /**
   * Tracks a replaced segment or checkpoint file, or deletes it if it need not be kept. A kept file never collides with
   * a new file, because these file names are not reused. Rejects with file system errors.
   */
  add(kind: "segment" | "checkpoint", path: string, bytes: number): Promise<void> {
    return this.#trackOrDelete([
      { kind, path, bytes, replacedAtMs: this.retentionPolicy.nowMs(), lastLogIndex: 0 },
    ]);
  }

  /**
   * Deletes the replaced files that the retention policy no longer keeps. A failed deletion is not retried until the
   * member restarts.
   */
  deleteUnneeded(): Promise<void> {
    const unheld = this.#takeDeletableFiles(this.#files);
    if (unheld.length > 0)
      this.#deletionQueueTail = this.#deletionQueueTail.then(() => this.#deleteAll(unheld));
    return this.#deletionQueueTail;
  }

  /** Implements Storage.readLog for entries that were compacted out of the log, but are still in held files. */
  async readLogEntries(from: LogIndex, limits: LogReadLimits): Promise<EntriesFromDisk | null> {
    const file = this.#files.find(({ lastLogIndex }) => lastLogIndex >= from);
    if (file === undefined || !("firstIndex" in file) || file.firstIndex > from) return null;
    file.cachedScanResult ??= this.#scanAndReportDamage(file);
    const logFile = await file.cachedScanResult;
    if (logFile === null) return null;
    const through = Math.min(limits.through, file.lastLogIndex);
    return readEntries(this.#fs, file.path, logFile, from, { ...limits, through });
  }

  async #scanAndReportDamage(file: OldLogFile): Promise<LogFile | null> {
    const logFile = await this.#scanLogFile(file.name).catch((error: unknown) => {
      file.cachedScanResult = undefined;
      throw error;
    });
    if (logFile === null && this.#files.includes(file)) this.onDamage(file.path);
    return logFile;
  }

  async close(): Promise<void> {
    await this.#deletionQueueTail;
  }

  /**
   * Tracks the files in `added`, and deletes those that are not needed. Log writes wait for this call, so it must be
   * quick. It therefore leaves previously tracked files to the periodic cleanup.
   */
  async #trackOrDelete(added: readonly ReplacedFile[]): Promise<void> {
    this.#files = [...this.#files, ...added];
    for (const { path } of this.#takeDeletableFiles(added)) await removeFile(this.#fs, path, "covered");
  }

  #takeDeletableFiles(among: readonly ReplacedFile[]): readonly ReplacedFile[] {
    const unheld = this.retentionPolicy
      .selectFilesToDelete(this.#files)
      .filter((file) => among.includes(file));
    this.#files = this.#files.filter((file) => !unheld.includes(file));
    return unheld;
  }

  async #deleteAll(files: readonly ReplacedFile[]): Promise<void> {
    for (const { path } of files) await removeFile(this.#fs, path, "covered").catch(nullIfRaftKvError);
  }

  async #scanLogFile(name: string): Promise<LogFile | null> {
    const path = this.#pathOf(name);
    const found = await tryRead(() =>
      readLogFileIfIntact(this.#fs, path, this.#expectedLogOwner, () => false),
    );
    if (found.kind !== "intact" && isDiskFull(found.error)) throw found.error;
    if (found.kind !== "intact" || found.value === null) return null;
    const { header, terms, entryOffsets, entriesEndOffset } = found.value;
    const { firstIndex } = header;
    return firstIndex === firstIndexOfLogFile(name)
      ? { name, firstIndex, terms, entryOffsets, entriesEndOffset }
      : null;
  }

  async #sizeOf(path: string): Promise<number | null> {
    const file = await this.#fs.openRead(path).catch(nullIfRaftKvError);
    await file?.close();
    return file?.size ?? null;
  }

  #makeOldLogFileInfo(name: string, lastIndex: LogIndex, bytes: number, sinceMs: number): OldLogFile {
    const firstIndex = firstIndexOfLogFile(name);
    return {
      kind: "log",
      name,
      path: this.#pathOf(name),
      firstIndex,
      lastLogIndex: lastIndex,
      bytes,
      replacedAtMs: sinceMs,
    };
  }

  #pathOf(name: string): string {
    return `${this.#directory}/${name}`;
  }
}

/**
 * The log of a running server, in files of bounded size (log-file.ts).
 *
 * The state file lists the files that make up the log. Any other log file is ignored, and deleted at the next start.
 * The set of log files therefore changes atomically when the state file is replaced. The operations are:
 *
 *   append     Add entries to the last file, with one write for each MiB. They are durable after the next sync.
 *   pad        After a small append, preallocate space with NULs. Later appends then change no file metadata, which
 *              halves the cost of an fsync. Padding stops at the size limit, so only the last file has any.
 *   roll       When the last file is full or damaged, sync it, create the next one durably, and add that to the list.
 *   truncate   Take the files that contain only removed entries off the list, and delete them. Then cut the last file.
 *   compact    Take the files that a snapshot covers off the list. retention/replaced-files.ts deletes them later.
 *   replace    Empty the list and delete all files, because a received snapshot replaces the log.
 *
 * An empty log may have no files. Its next entry is the one after the snapshot, or entry 1.
 */
import { assert, requireDefined } from "../../../base/assert.ts";
import { binarySearchFirst } from "../../../base/bisect.ts";
import type { Entry, LogIndex, Term } from "../../raft/entry.ts";
import type { LogReadLimits, EntriesFromDisk } from "../../raft/batch.ts";
import { TermsByLogIndex } from "../../raft/term-runs.ts";
import type { LogPosition } from "../../raft/snapshot-position.ts";
import { closeOnError, VanishedFileError, type AppendableFile, type FileSystem } from "../fs/file-system.ts";
import { readEntries } from "./log-reading.ts";
import { LogRecordEncoder } from "./log-record.ts";
import { encodeLogFileHeader, type LogOwner, type LogFile } from "./log-file.ts";
import { logFileName } from "../server-files.ts";
import { truncateOpenFile, removeFile } from "../fs/removal.ts";
import { nullIfRaftKvError } from "../../../base/errors.ts";
import { replaceFile, type SyncReferencedFilesCallback } from "../fs/durable-files.ts";
import type { ReplacedFiles } from "../retention/replaced-files.ts";

const DEFAULT_MAX_LOG_FILE_BYTES = 16 * 1024 * 1024;
/**
 * The most NUL padding that is added to a log file at once. Padding makes later fsyncs cheaper, but the current commit
 * must wait until it is written. Below this limit, each padding doubles the file's size.
 */
const MAX_PADDING_BYTES = 128 * 1024;
/**
 * Padding is worth its cost only if several later appends fit into it. So a log file is padded only if the padding
 * would be at least this many times as large as the latest append.
 */
const MIN_APPENDS_PER_PREALLOCATION = 8;
/**
 * An intact log file may end at a disk block boundary, or at the maximum log file size. Both are multiples of this
 * number, so `isPossibleLogFileSize` accepts every multiple.
 */
const FILE_SIZE_ALIGNMENT_BYTES = 16;
/** Large appends are split into writes of about this size, so that one reused buffer is enough. */
const TARGET_WRITE_BYTES = 1024 * 1024;

export interface LogOptions {
  /** The size at which a new log file is started, at least 1. */
  readonly maxLogFileBytes?: number | undefined;
}

/** What recovery finds in the files of the log. */
export interface LogContent {
  /** The index and term of the entry just before the log's first entry. */
  readonly base: LogPosition;
  readonly logFiles: readonly LogFile[];
  /** Where the last entry ends in the last log file, in bytes. */
  readonly entriesEndOffset: number;
  /** The size of a torn write after the last entry; usually 0. */
  readonly tornBytes: number;
  /** The number of NULs that pad the end of the file. */
  readonly paddingBytes: number;
}

export interface DiskLogDependencies {
  readonly fs: FileSystem;
  /**
   * The file system for reading entries. It fails at once when file descriptors run out. `fs` would handle that
   * shortage like a full disk, and wait for it to end.
   */
  readonly nonRetryingFs?: FileSystem;
  readonly directory: string;
  readonly owner: LogOwner;
  readonly replacedFiles: ReplacedFiles;
  /** Replaces the list of log files in the state file. */
  readonly saveLogFileNames: (
    names: readonly string[],
    syncNamed?: SyncReferencedFilesCallback,
  ) => Promise<void>;
}

/** Takes ownership of dropped log files, which would otherwise be deleted. */
type DroppedFilesHandler = (logFiles: readonly LogFile[]) => Promise<void>;

/** The Raft log on disk. Calls must not overlap, except for `read`. After a rejection, only `close` may be called. */
export class DiskLog {
  /** Called for each log file that is found damaged. */
  onDamage: (logFile: LogFile) => Promise<void> = async () => {};
  readonly #dependencies: DiskLogDependencies;
  readonly #maxLogFileBytes: number;
  /** The index and term of the entry just before the log's first entry. */
  #base: LogPosition;
  #logFiles: readonly LogFile[];
  /** The last log file, which takes the appends; null if there is none. */
  #handleOfLastLogFile: AppendableFile | null;
  /** Whether entries were appended since the last sync. */
  #hasUnsyncedWrites = false;
  /** The offset at which the last log file's padding ends, or 0 if it has not been padded since it was opened or truncated. */
  #paddingEndOffset = 0;
  /** Holds the encoded records of the append in progress. */
  readonly #recordEncoder = new LogRecordEncoder();
  /** The first entry that is being appended or removed. */
  #firstIndexBeingWritten: LogIndex = Infinity;
  /** Counts truncations, so that a read which races with one is not taken for damage. */
  #truncationCount = 0;
  readonly #damagedFiles = new WeakSet<LogFile>();

  private constructor(
    parts: DiskLogDependencies,
    base: LogPosition,
    logFiles: readonly LogFile[],
    file: AppendableFile | null,
    { maxLogFileBytes = DEFAULT_MAX_LOG_FILE_BYTES }: LogOptions,
  ) {
    this.#dependencies = parts;
    this.#base = base;
    this.#logFiles = logFiles;
    this.#handleOfLastLogFile = file;
    this.#maxLogFileBytes = maxLogFileBytes;
  }

  /**
   * Opens a log that recovery has read, and cuts off a torn write. Also syncs the last log file: if the previous
   * process was killed, the last entries may be only in the page cache.
   */
  static async open(
    parts: DiskLogDependencies,
    { base, logFiles, entriesEndOffset, tornBytes, paddingBytes }: LogContent,
    options: LogOptions,
  ): Promise<DiskLog> {
    const last = logFiles.at(-1);
    if (last === undefined) return new DiskLog(parts, base, logFiles, null, options);
    const file = await reopenLogFile(
      parts,
      last,
      (size) => size === entriesEndOffset + tornBytes,
      paddingBytes,
    );
    return closeOnError(file, async () => {
      if (tornBytes > 0) await truncateOpenFile(file, entriesEndOffset, "uncommitted");
      await file.sync();
      return new DiskLog(parts, base, logFiles, file, options);
    });
  }

  /** The index of the last entry. If the log is empty, this is the index just before the log's start. */
  get lastIndex(): LogIndex {
    return this.#logFiles.at(-1)?.terms.lastIndex ?? this.#base.index;
  }

  /** The index of the last entry that is safe to read from the files. Excludes entries that are being appended or truncated. */
  get lastReadableIndex(): LogIndex {
    return Math.min(this.lastIndex, this.#firstIndexBeingWritten - 1);
  }

  get logFiles(): readonly LogFile[] {
    return this.#logFiles;
  }

  /** The term of the entry at `lastIndex`. */
  get lastTerm(): Term {
    return this.#logFiles.at(-1)?.terms.lastTerm ?? this.#base.term;
  }

  /** Returns the index and term of the entry before `index`. The entry at `index` must be in the log. */
  positionBefore(index: LogIndex): LogPosition {
    const logFile = this.#logFiles.findLast(({ firstIndex }) => firstIndex <= index);
    const term = logFile?.terms.termAt(index - 1);
    return { index: index - 1, term: requireDefined(term, `the log has no entry ${index}`) };
  }

  /** Returns whether `position` is an entry of the log, or the entry just before its first one. */
  hasPosition({ index, term }: LogPosition): boolean {
    const logFile = this.#logFiles.findLast(({ firstIndex }) => firstIndex <= index);
    if (logFile !== undefined) return logFile.terms.termAt(index) === term;
    return index === this.#base.index && term === this.#base.term;
  }

  /** The total size of the log files, without padding. */
  get byteLength(): number {
    return this.#logFiles.reduce((sum, { entriesEndOffset }) => sum + entriesEndOffset, 0);
  }

  /** Implements Storage.oldestIndexWithinBytesOf. */
  oldestIndexWithinBytesOf(index: LogIndex, maxBytes: number): LogIndex {
    let first = Math.min(index, this.lastIndex) + 1;
    let leftBytes = maxBytes;
    for (const { firstIndex, entryOffsets, entriesEndOffset } of this.#logFiles.toReversed()) {
      if (firstIndex >= first) continue;
      const count = first - firstIndex;
      const stop = entryOffsets[count] ?? entriesEndOffset;
      const at = binarySearchFirst(0, count, (each) => stop - (entryOffsets[each] ?? 0) <= leftBytes);
      first = firstIndex + at;
      if (at > 0) break;
      leftBytes -= stop;
    }
    return first;
  }

  /** Implements Storage.readLog. */
  async read(from: LogIndex, limits: LogReadLimits): Promise<EntriesFromDisk | null> {
    const { fs, nonRetryingFs = fs, replacedFiles } = this.#dependencies;
    const logFile = this.#logFiles.find(
      ({ firstIndex, terms }) => firstIndex <= from && from <= terms.lastIndex,
    );
    if (logFile === undefined) return replacedFiles.readLogEntries(from, limits);
    const truncations = this.#truncationCount;
    const isWritten = Math.min(limits.through, logFile.terms.lastIndex) <= this.lastReadableIndex;
    const read = await readEntries(nonRetryingFs, pathOf(this.#dependencies, logFile), logFile, from, limits);
    if (read === null && isWritten && truncations === this.#truncationCount) await this.markDamaged(logFile);
    return read;
  }

  /**
   * Marks a file as damaged. It gets no more appends, so that a checkpoint can cover all its entries and replace it.
   * May be called at any time, even while another operation is in progress.
   */
  async markDamaged(logFile: LogFile): Promise<void> {
    if (
      !this.#logFiles.includes(logFile) ||
      !this.#dependencies.fs.exists(pathOf(this.#dependencies, logFile))
    )
      return;
    this.#damagedFiles.add(logFile);
    await this.onDamage(logFile);
  }

  /** Appends entries that follow the last one. They are durable after `sync`. */
  async append(entries: readonly Entry[]): Promise<void> {
    this.#firstIndexBeingWritten = this.lastIndex + 1;
    for (let at = 0; at < entries.length;) {
      if (this.#needsNewLogFile) await this.#startNewLogFile();
      at = await this.#appendOneBatch(entries, at);
    }
    this.#firstIndexBeingWritten = Infinity;
  }

  /** Removes the entry at `from` and all after it, durably. */
  async truncate(from: LogIndex): Promise<void> {
    assert(from > this.#base.index && from <= this.lastIndex, `the log has no entry ${from}`);
    this.#truncationCount += 1;
    this.#firstIndexBeingWritten = from;
    await this.#truncateOrDeleteFilesFrom(from);
    this.#firstIndexBeingWritten = Infinity;
  }

  async #truncateOrDeleteFilesFrom(from: LogIndex): Promise<void> {
    await this.#saveFileListAndDropOthers(this.#logFiles.filter(({ firstIndex }) => firstIndex < from));
    if (this.lastIndex < from) return;
    const last = requireDefined(this.#logFiles.at(-1), "there is a log file");
    const kept = from - last.firstIndex;
    const file = requireDefined(this.#handleOfLastLogFile, "the last log file is open");
    await truncateOpenFile(
      file,
      requireDefined(last.entryOffsets[kept], "the log file has the entry"),
      "uncommitted",
    );
    await file.sync();
    last.entryOffsets.length = kept;
    last.terms.removeFrom(from);
    last.entriesEndOffset = file.size;
    this.#paddingEndOffset = 0;
    this.#hasUnsyncedWrites = false;
  }

  /**
   * Durably removes the log files that have no entry after `through`. `save` must record both the remaining files and
   * the new snapshot in the state file.
   */
  async compact(through: LogIndex, save: DiskLogDependencies["saveLogFileNames"]): Promise<void> {
    assert(!this.#hasUnsyncedWrites, "the log is durable before a snapshot refers to it (rule S2)");
    const { lastIndex, lastTerm } = this;
    const kept = this.#logFiles.filter(({ terms }) => terms.lastIndex > through);
    await save(kept.map(({ name }) => name));
    await this.#dropAllExcept(kept, (covered) => this.#dependencies.replacedFiles.addLogFiles(covered));
    this.#base = kept[0]?.terms.base ?? { index: lastIndex, term: lastTerm };
  }

  /**
   * Durably removes all entries, so that the log continues after `snapshot`. `save` must also record that snapshot in
   * the state file.
   */
  async resetToSnapshot(snapshot: LogPosition, save: DiskLogDependencies["saveLogFileNames"]): Promise<void> {
    await save([]);
    await this.#dropAllExcept([]);
    this.#base = snapshot;
  }

  /** Makes the appended entries durable. */
  async sync(): Promise<void> {
    if (!this.#hasUnsyncedWrites) return;
    await this.#handleOfLastLogFile?.sync();
    this.#hasUnsyncedWrites = false;
  }

  async close(): Promise<void> {
    await this.#restoreDeletedFile().catch(nullIfRaftKvError);
    await this.#handleOfLastLogFile?.close();
  }

  /**
   * Recreates the open log file if an operator has deleted it. The open descriptor may be the only remaining way to
   * read its entries.
   */
  async #restoreDeletedFile(): Promise<void> {
    const [last, bytes] = [
      this.logFiles.at(-1),
      await this.#handleOfLastLogFile?.recoverContentIfUnlinked?.(),
    ];
    if (last === undefined || !bytes) return;
    const [fs, path] = [
      this.#dependencies.nonRetryingFs ?? this.#dependencies.fs,
      pathOf(this.#dependencies, last),
    ];
    await replaceFile(
      fs,
      fs.exists(path) ? `${this.#dependencies.directory}/deleted-${last.name}` : path,
      bytes,
    );
  }

  get #needsNewLogFile(): boolean {
    if (this.#handleOfLastLogFile === null) return true;
    const last = this.#logFiles.at(-1) as LogFile;
    return (
      (this.#handleOfLastLogFile.size >= this.#maxLogFileBytes || this.#damagedFiles.has(last)) &&
      last.entryOffsets.length !== 0
    );
  }

  /**
   * Appends entries in one write, starting with `entries[at]`, until the write or the log file reaches its size limit.
   * Returns the array index of the first entry that was not written.
   */
  async #appendOneBatch(entries: readonly Entry[], at: number): Promise<number> {
    const file = requireDefined(this.#handleOfLastLogFile, "the last log file is open");
    const last = requireDefined(this.#logFiles.at(-1), "there is a log file");
    const start = file.size;
    let next = at;
    const availableBytes = Math.min(TARGET_WRITE_BYTES, this.#maxLogFileBytes - start);
    while (next < entries.length && (next === at || this.#recordEncoder.size < availableBytes)) {
      const entry = requireDefined(entries[next], "the position is inside the array");
      last.terms.append(entry.index, entry.term);
      last.entryOffsets.push(start + this.#recordEncoder.size);
      this.#recordEncoder.add({ entry, wereEarlierRecordsSynced: !this.#hasUnsyncedWrites });
      this.#hasUnsyncedWrites = true;
      next++;
    }
    const { bytes } = this.#recordEncoder;
    last.entriesEndOffset = start + bytes.length;
    await file.append(bytes, "rarelyRead");
    assert(file.size === start + bytes.length, "the file is as long as its records");
    this.#recordEncoder.clear();
    if (file.size >= this.#paddingEndOffset) await this.#preallocate(file, bytes.length);
    return next;
  }

  async #preallocate(file: AppendableFile, appendedBytes: number): Promise<void> {
    const byteLength = Math.min(MAX_PADDING_BYTES, file.size, this.#maxLogFileBytes - file.size);
    if (byteLength < MIN_APPENDS_PER_PREALLOCATION * appendedBytes) return;
    this.#paddingEndOffset = file.size + byteLength;
    await file.pad(byteLength);
  }

  /** Begins a new log file after the last entry. */
  async #startNewLogFile(): Promise<void> {
    if (this.#handleOfLastLogFile !== null && this.#handleOfLastLogFile.size < this.#maxLogFileBytes) {
      // Only damage makes the log start a new file before the current one is full. Remove the current file's padding,
      // because only the last log file may have padding.
      await truncateOpenFile(this.#handleOfLastLogFile, this.#handleOfLastLogFile.size, "noData");
      this.#hasUnsyncedWrites = true;
    }
    await this.sync();
    const { fs, directory, owner, saveLogFileNames } = this.#dependencies;
    const firstIndex = this.lastIndex + 1;
    const name = logFileName(firstIndex);
    const header = encodeLogFileHeader(owner, firstIndex, this.lastTerm);
    const terms = new TermsByLogIndex({ index: this.lastIndex, term: this.lastTerm });
    const next: LogFile = { name, firstIndex, terms, entryOffsets: [], entriesEndOffset: header.length };
    const file = await fs.openAppend(pathOf(this.#dependencies, next));
    await closeOnError(file, async () => {
      assert(file.size === 0, "a new log file did not exist");
      await file.append(header);
      const names = [...this.#logFiles, next].map(({ name }) => name);
      await saveLogFileNames(names, () => Promise.all([file.sync(), fs.syncDirectory(directory)]));
    });
    await this.#handleOfLastLogFile?.close();
    this.#logFiles = [...this.#logFiles, next];
    this.#handleOfLastLogFile = file;
    this.#paddingEndOffset = 0;
  }

  /** Rewrites the state file so that it lists only the `kept` log files, and then deletes the other log files. */
  async #saveFileListAndDropOthers(kept: readonly LogFile[]): Promise<void> {
    if (kept.length === this.#logFiles.length) return;
    await this.#dependencies.saveLogFileNames(kept.map(({ name }) => name));
    await this.#dropAllExcept(kept);
  }

  /** Deletes the log files that are not in `kept`, or passes them to `takeOver`. The state file must already list only `kept`. */
  async #dropAllExcept(kept: readonly LogFile[], takeOver?: DroppedFilesHandler): Promise<void> {
    const dropped = this.#logFiles.filter((logFile) => !kept.includes(logFile));
    const last = kept.at(-1);
    if (last !== this.#logFiles.at(-1)) {
      await this.#handleOfLastLogFile?.close();
      this.#handleOfLastLogFile = null;
      if (last !== undefined)
        this.#handleOfLastLogFile = await reopenLogFile(
          this.#dependencies,
          last,
          (size) => size > (last.entryOffsets.at(-1) ?? 0),
        );
      // The remaining files need no sync, because each was synced before the next one was started.
      this.#hasUnsyncedWrites = false;
      this.#paddingEndOffset = 0;
    }
    this.#logFiles = kept;
    if (takeOver !== undefined) return takeOver(dropped);
    for (const logFile of dropped)
      await removeFile(this.#dependencies.fs, pathOf(this.#dependencies, logFile), "covered");
  }
}

/**
 * Returns whether normal writing can leave a log file with this size. A file ends at a block boundary, at the end of a
 * record, or at the end of the padding after a record.
 */
export function isPossibleLogFileSize(size: number, recordEnds: readonly number[]): boolean {
  if (size % FILE_SIZE_ALIGNMENT_BYTES === 0) return true;
  return recordEnds.some((end) => size === end || size === end + Math.min(MAX_PADDING_BYTES, end));
}

/** Reopens a log file, and rejects if it was deleted or replaced, because appends to another file would be lost. */
async function reopenLogFile(
  parts: DiskLogDependencies,
  logFile: LogFile,
  isExpectedSize: (size: number) => boolean,
  paddingBytes: number = 0,
): Promise<AppendableFile> {
  const path = pathOf(parts, logFile);
  if (!parts.fs.exists(path)) throw new VanishedFileError(path);
  const file = await parts.fs.openAppend(path, paddingBytes);
  if (isExpectedSize(file.size)) return file;
  await file.close();
  throw new VanishedFileError(path);
}

function pathOf({ directory }: DiskLogDependencies, { name }: LogFile): string {
  return `${directory}/${name}`;
}

/**
 * Log files that have left the log, but whose entries a follower lacks. The state file does not name them, so they are gone after a
 * restart. Without them, a follower that has got a large checkpoint under load would need the next one, and the next.
 */
import type { Entry, LogIndex } from "../../raft/entry.ts";
import type { SnapshotPosition } from "../../raft/snapshot-position.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { decodeLogRecord, END } from "./log-record.ts";
import type { LogFile } from "./disk-log.ts";

export interface OldEntries {
  readonly previous: SnapshotPosition;
  /** At least one. */
  readonly entries: readonly Entry[];
}

export interface EntryLimits {
  readonly through: LogIndex;
  readonly maxEntries: number;
  /** A larger entry is read alone. */
  readonly maxBytes: number;
}

export class KeptLog {
  readonly #fs: FileSystem;
  readonly #readingFs: FileSystem;
  readonly #directory: string;
  /** Oldest first. */
  #logFiles: readonly LogFile[] = [];
  #from: LogIndex = Infinity;
  #maxBytes = 0;
  #deleting = Promise.resolve();

  /** `readingFs` does not wait for a free descriptor: that would count as a full disk. */
  constructor(fs: FileSystem, readingFs: FileSystem, directory: string) {
    this.#readingFs = readingFs;
    this.#fs = fs;
    this.#directory = directory;
  }

  get logFiles(): readonly LogFile[] {
    return this.#logFiles;
  }

  /** From now on, keeps the entries from `from` on, unless they take more than `maxBytes`. Deletes the others. */
  keep(from: LogIndex, maxBytes: number): Promise<void> {
    if (from === this.#from && maxBytes === this.#maxBytes) return this.#deleting;
    this.#from = from;
    this.#maxBytes = maxBytes;
    this.#select(this.#logFiles);
    return this.#deleting;
  }

  /** Takes over log files that a snapshot covers, and deletes those that are not wanted. The log does not wait for older ones. */
  add(logFiles: readonly LogFile[]): Promise<void> {
    this.#select([...this.#logFiles, ...logFiles], logFiles);
    return this.#delete(logFiles.filter((logFile) => !this.#logFiles.includes(logFile)));
  }

  /** Keeps what is wanted of `all`, and begins to delete the rest, except `left`. `keep` reports a failure of that. */
  #select(all: readonly LogFile[], left: readonly LogFile[] = []): void {
    const lacked = all.filter(
      ({ firstIndex, offsets }) => offsets.length > 0 && firstIndex + offsets.length > this.#from,
    );
    const bytes = lacked.reduce((sum, { offsets }) => sum + (offsets.at(-1) ?? 0), 0);
    this.#logFiles = bytes > this.#maxBytes ? [] : lacked;
    const unwanted = all.filter((logFile) => !this.#logFiles.includes(logFile) && !left.includes(logFile));
    if (unwanted.length === 0) return;
    this.#deleting = this.#deleting.then(() => this.#delete(unwanted));
    this.#deleting.catch(() => {});
  }

  /** Resolves to null if the log file is gone or damaged. Its entries from `from` to `through` must be written. */
  async read(logFile: LogFile, from: LogIndex, limits: EntryLimits): Promise<OldEntries | null> {
    const { name, firstIndex, previousTerm, offsets, terms } = logFile;
    const file = await this.#readingFs.openRead(`${this.#directory}/${name}`);
    if (file === null) return null;
    const first = from - firstIndex;
    const start = offsets[first] ?? 0;
    const limit = Math.min(offsets.length, first + limits.maxEntries, limits.through + 1 - firstIndex);
    let end = first + 1;
    while (end < limit && (offsets[end + 1] ?? file.size) - start <= limits.maxBytes) end += 1;
    const length = Math.max(0, (offsets[end] ?? file.size) - start);
    const read = await file.read(start, length).finally(() => file.close());
    const bytes = Buffer.from(read.buffer, read.byteOffset, read.length);
    const entries: Entry[] = [];
    for (let at = first; at < end; at++) {
      const recordStart = (offsets[at] ?? 0) - start;
      const recordEnd = bytes.indexOf(END, recordStart);
      const entry = recordEnd < 0 ? undefined : decodeLogRecord(bytes, recordStart, recordEnd)?.entry;
      if (entry?.index !== firstIndex + at || entry.term !== terms[at]) return null;
      entries.push(entry);
    }
    return { previous: { index: from - 1, term: terms[first - 1] ?? previousTerm }, entries };
  }

  async #delete(logFiles: readonly LogFile[]): Promise<void> {
    for (const { name } of logFiles) await this.#fs.removeFile(`${this.#directory}/${name}`);
  }
}

/**
 * Log files that have left the log, but whose entries a follower or the agent of a backup lacks. The state file does not name
 * them, so they are gone after a restart. Without them, a follower that has got a large checkpoint under load would need the next
 * one, and the next.
 */
import type { Entry, LogIndex } from "../../raft/entry.ts";
import type { SnapshotPosition } from "../../raft/snapshot-position.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { decodeLogRecord, END } from "./log-record.ts";
import { removeFile } from "../fs/removal.ts";
import type { LogFile } from "./log-file.ts";
import type { LingeringFiles } from "../copies/lingering-files.ts";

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

/** Asks for the entries from `from` on, unless they take more than `maxBytes`. */
export interface LogClaim {
  readonly from: LogIndex;
  readonly maxBytes: number;
}

const NO_CLAIM: LogClaim = { from: Infinity, maxBytes: 0 };

export class KeptLog {
  readonly #fs: FileSystem;
  readonly #readingFs: FileSystem;
  readonly #directory: string;
  readonly #lingering: LingeringFiles | undefined;
  /** Oldest first. */
  #logFiles: readonly LogFile[] = [];
  #forFollowers = NO_CLAIM;
  #forAgent = NO_CLAIM;
  #deleting = Promise.resolve();

  /** `readingFs` does not wait for a free descriptor: that would count as a full disk. */
  constructor(fs: FileSystem, readingFs: FileSystem, directory: string, lingering?: LingeringFiles) {
    this.#lingering = lingering;
    this.#readingFs = readingFs;
    this.#fs = fs;
    this.#directory = directory;
  }

  get logFiles(): readonly LogFile[] {
    return this.#logFiles;
  }

  /** From now on, keeps the entries from `from` on, unless they take more than `maxBytes`. Deletes the others, except for those of `forAgent`. */
  keep(from: LogIndex, maxBytes: number, forAgent: LogClaim = NO_CLAIM): Promise<void> {
    const forFollowers = { from, maxBytes };
    if (isSame(forFollowers, this.#forFollowers) && isSame(forAgent, this.#forAgent)) return this.#deleting;
    this.#forFollowers = forFollowers;
    this.#forAgent = forAgent;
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
    const forFollowers = claimed(all, this.#forFollowers);
    const forAgent = claimed(all, this.#forAgent);
    // Without its first entry an agent needs a new base, and none of the later files.
    const helpsAgent = (forAgent[0]?.firstIndex ?? Infinity) <= this.#forAgent.from;
    this.#logFiles = helpsAgent && forAgent.length > forFollowers.length ? forAgent : forFollowers;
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
    for (const { name, offsets } of logFiles) {
      const path = `${this.#directory}/${name}`;
      // The next log file gets the name of an empty one.
      const lingering = offsets.length > 0 ? this.#lingering : undefined;
      await (lingering?.remove(path) ?? removeFile(this.#fs, path, "covered"));
    }
  }
}

function claimed(all: readonly LogFile[], { from, maxBytes }: LogClaim): readonly LogFile[] {
  const lacked = all.filter(
    ({ firstIndex, offsets }) => offsets.length > 0 && firstIndex + offsets.length > from,
  );
  const bytes = lacked.reduce((sum, { offsets }) => sum + (offsets.at(-1) ?? 0), 0);
  return bytes > maxBytes ? [] : lacked;
}

function isSame(a: LogClaim, b: LogClaim): boolean {
  return a.from === b.from && a.maxBytes === b.maxBytes;
}

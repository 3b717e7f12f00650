/**
 * Segments that have left the log, but whose entries a follower lacks. The state file does not name them, so they are gone after a
 * restart. Without them, a follower that has got a large checkpoint under load would need the next one, and the next.
 */
import type { Entry, LogIndex } from "../raft/entry.ts";
import type { SnapshotPosition } from "../raft/snapshot-position.ts";
import type { FileSystem } from "./file-system.ts";
import { decodeLogRecord, END } from "./log-record.ts";
import type { Segment } from "./segmented-log.ts";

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
  readonly #directory: string;
  /** Oldest first. */
  #segments: readonly Segment[] = [];
  #from: LogIndex = Infinity;
  #maxBytes = 0;
  #deleting = Promise.resolve();

  constructor(fs: FileSystem, directory: string) {
    this.#fs = fs;
    this.#directory = directory;
  }

  get segments(): readonly Segment[] {
    return this.#segments;
  }

  /** From now on, keeps the entries from `from` on, unless they take more than `maxBytes`. Deletes the others. */
  keep(from: LogIndex, maxBytes: number): Promise<void> {
    if (from === this.#from && maxBytes === this.#maxBytes) return Promise.resolve();
    this.#from = from;
    this.#maxBytes = maxBytes;
    return this.add([]);
  }

  /** Takes over segments that a snapshot covers, and deletes those that are not wanted. */
  add(segments: readonly Segment[]): Promise<void> {
    const all = [...this.#segments, ...segments];
    const lacked = all.filter(
      ({ firstIndex, offsets }) => offsets.length > 0 && firstIndex + offsets.length > this.#from,
    );
    const bytes = lacked.reduce((sum, { offsets }) => sum + (offsets.at(-1) ?? 0), 0);
    const kept = bytes > this.#maxBytes ? [] : lacked;
    this.#segments = kept;
    this.#deleting = this.#deleting.then(() =>
      this.#delete(all.filter((segment) => !kept.includes(segment))),
    );
    return this.#deleting;
  }

  /** Resolves to null if the segment is gone or damaged. Its entries from `from` to `through` must be written. */
  async read(segment: Segment, from: LogIndex, limits: EntryLimits): Promise<OldEntries | null> {
    const { name, firstIndex, previousTerm, offsets, terms } = segment;
    const file = await this.#fs.openRead(`${this.#directory}/${name}`);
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

  async #delete(segments: readonly Segment[]): Promise<void> {
    for (const { name } of segments) await this.#fs.removeFile(`${this.#directory}/${name}`);
  }
}

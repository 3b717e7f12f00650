/**
 * Two small files tell a start how much of the log is committed (P12). Each is one text record with the cluster and the position
 * of a committed entry. One that is missing or damaged, or whose entry is not in the log, is ignored: a leader has to help then.
 *
 *   the commit hint   Overwritten while the server runs, and never synced. It may be old, but what it says stays true.
 *   the stop mark     Written by a clean stop. It also says that the server has never served a later state. That holds only
 *                     until the server runs again, so every start deletes it durably.
 */
import { RaftKvError } from "../../../base/errors.ts";
import type { LogIndex } from "../../raft/entry.ts";
import type { SnapshotPosition } from "../../raft/snapshot-position.ts";
import type { FileSystem } from "../fs/file-system.ts";
import type { Recovered } from "../storage.ts";
import { decodeTextRecord, encodeTextRecord } from "../text-record.ts";

export const COMMIT_HINT = "commit-hint";
/**
 * The name of an unfinished snapshot, so that a release which knows no stop mark deletes it, too. Nothing else would show that
 * such a release has run in between: it can serve later states without changing a file.
 */
export const STOP_MARK = "snapshot-9999999999999999.jsonl.tmp";

export class CommitFiles {
  readonly #fs: FileSystem;
  readonly #directory: string;
  readonly #clusterId: string;

  constructor(fs: FileSystem, directory: string, clusterId: string) {
    this.#fs = fs;
    this.#directory = directory;
    this.#clusterId = clusterId;
  }

  /** Reads both files, and deletes the stop mark. The caller must sync the directory before the server serves. */
  async take(log: Recovered["log"]): Promise<Pick<Recovered, "committed">> {
    const marked = await this.#read(STOP_MARK, log);
    const mark = `${this.#directory}/${STOP_MARK}`;
    if (this.#fs.exists(mark)) await this.#fs.removeFile(mark);
    const index = marked ?? (await this.#read(COMMIT_HINT, log));
    return index === null ? {} : { committed: { index, coversServed: marked !== null } };
  }

  /** Implements Storage.saveCommitted. */
  async save(position: SnapshotPosition, coversServed: boolean): Promise<void> {
    await this.#write(COMMIT_HINT, position);
    if (!coversServed || !(await this.#write(STOP_MARK, position))) return;
    await this.#fs.syncFile(`${this.#directory}/${STOP_MARK}`);
    await this.#fs.syncDirectory(this.#directory);
  }

  /** Resolves to false if the disk refuses. The next write of the log reports that. */
  async #write(name: string, { index, term }: SnapshotPosition): Promise<boolean> {
    const record = encodeTextRecord(JSON.stringify({ clusterId: this.#clusterId, index, term }));
    try {
      await this.#fs.writeFile(`${this.#directory}/${name}`, record);
      return true;
    } catch (error) {
      if (error instanceof RaftKvError) return false;
      throw error;
    }
  }

  async #read(name: string, { base, entries }: Recovered["log"]): Promise<LogIndex | null> {
    const path = `${this.#directory}/${name}`;
    if (!this.#fs.exists(path)) return null;
    const bytes = Buffer.from((await this.#fs.readFile(path)) ?? []);
    const json = decodeTextRecord(bytes, 0, bytes.indexOf("\n"));
    if (json === null) return null;
    const { clusterId, index, term }: SnapshotPosition & { readonly clusterId: string } = JSON.parse(json);
    const entry = index === base.index ? base : entries[index - base.index - 1];
    return clusterId === this.#clusterId && entry?.term === term ? index : null;
  }
}

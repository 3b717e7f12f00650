/**
 * Two small files tell a starting server how much of its log is committed (rule P12). Each holds the cluster id and the
 * position of a committed entry. A file is ignored if it is damaged or if its entry is not in the log. The leader then
 * supplies the commit index.
 *
 *   the commit hint   Overwritten while the server runs, and never synced. It is a lower bound of the commit index.
 *   the stop mark     Written by a clean stop. It also guarantees that the server has never served a later state.
 *                     The guarantee ends when the server runs again, so startup deletes this file durably.
 */
import { RaftKvError } from "../../../base/errors.ts";
import type { SnapshotPosition } from "../../raft/snapshot-position.ts";
import type { TermRuns } from "../../raft/term-runs.ts";
import type { RewritableFile } from "../file-scrubber.ts";
import type { FileSystem } from "../fs/file-system.ts";
import type { RecoveredStorage } from "../storage.ts";
import { encodeTextRecord, firstRecordOf } from "../text-record.ts";
import { readsWithoutDamage } from "../read-outcome.ts";
import { removeFile } from "../fs/removal.ts";

export const COMMIT_HINT_FILE = "commit-hint";
/**
 * The file in which a clean stop records the commit index. It is named like an unfinished snapshot, so that an older
 * release deletes it at startup. Such a release could otherwise commit further entries and leave the file outdated.
 */
export const CLEAN_STOP_FILE = "snapshot-9999999999999999.jsonl.tmp";

export class CommitFiles {
  readonly #fs: FileSystem;
  readonly #directory: string;
  readonly #clusterId: string;
  /**
   * The position last read from or written to the commit hint file. It is null during a write, and if startup found no
   * valid hint. The file may be torn in both cases, so it is then not checked for damage.
   */
  #hintPosition: SnapshotPosition | null = null;
  #pendingRewrite: Promise<boolean> | null = null;

  constructor(fs: FileSystem, directory: string, clusterId: string) {
    this.#fs = fs;
    this.#directory = directory;
    this.#clusterId = clusterId;
  }

  get hintFile(): RewritableFile {
    const path = `${this.#directory}/${COMMIT_HINT_FILE}`;
    return {
      path,
      isDamaged: async () => {
        const hinted = this.#hintPosition;
        if (hinted === null) return false;
        let isIntact = false;
        await readsWithoutDamage(async () => {
          const bytes = await this.#fs.readFile(path);
          isIntact = bytes === null || firstRecordOf(bytes) !== null;
        });
        return !isIntact && this.#hintPosition === hinted;
      },
      rewrite: async () => {
        if (this.#hintPosition === null) return true;
        this.#pendingRewrite = this.#writeHint(this.#hintPosition);
        return this.#pendingRewrite.finally(() => (this.#pendingRewrite = null));
      },
    };
  }

  /**
   * Reads the commit index from the clean-stop file, or else from the commit hint, and deletes the clean-stop file. The
   * caller must sync the directory before serving requests, to make the deletion durable.
   */
  async consumeAtStart(terms: TermRuns): Promise<Pick<RecoveredStorage, "committed">> {
    const marked = await this.#read(CLEAN_STOP_FILE, terms);
    const mark = `${this.#directory}/${CLEAN_STOP_FILE}`;
    if (this.#fs.exists(mark)) await removeFile(this.#fs, mark, "noData");
    this.#hintPosition = await this.#read(COMMIT_HINT_FILE, terms);
    const index = (marked ?? this.#hintPosition)?.index ?? null;
    return index === null ? {} : { committed: { index, coversServed: marked !== null } };
  }

  /** Implements Storage.saveCommitted. */
  async save(position: SnapshotPosition, coversServed: boolean): Promise<void> {
    if (this.#pendingRewrite !== null) await this.#pendingRewrite;
    await this.#writeHint(position);
    if (!coversServed || !(await this.#write(CLEAN_STOP_FILE, position))) return;
    await this.#fs.syncFile(`${this.#directory}/${CLEAN_STOP_FILE}`);
    await this.#fs.syncDirectory(this.#directory);
  }

  async #writeHint({ index, term }: SnapshotPosition): Promise<boolean> {
    this.#hintPosition = null;
    const isWritten = await this.#write(COMMIT_HINT_FILE, { index, term });
    if (isWritten) this.#hintPosition = { index, term };
    return isWritten;
  }

  /**
   * Writes a committed position to the file `name`. Resolves to false on a disk error, and leaves it to the next log
   * write to report the failing disk.
   */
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

  async #read(name: string, terms: TermRuns): Promise<SnapshotPosition | null> {
    const position = await readCommitHint(this.#fs, this.#directory, this.#clusterId, name);
    return position !== null && terms.termAt(position.index) === position.term ? position : null;
  }
}

/**
 * Reads the position of a committed entry from the hint file. Resolves to null if the file is missing, damaged, or from
 * another cluster.
 */
export async function readCommitHint(
  fs: FileSystem,
  directory: string,
  ownClusterId: string,
  name: string = COMMIT_HINT_FILE,
): Promise<SnapshotPosition | null> {
  const path = `${directory}/${name}`;
  const json = fs.exists(path) ? firstRecordOf(await fs.readFile(path)) : null;
  const { clusterId, index, term }: SnapshotPosition & { readonly clusterId: string } = JSON.parse(
    json ?? "{}",
  );
  return clusterId === ownClusterId ? { index, term } : null;
}

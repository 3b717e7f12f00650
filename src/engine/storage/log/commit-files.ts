/**
 * Two small files tell a starting server how much of its log is committed (rule P12). Each holds the cluster id and the
 * position of a committed entry. A file is ignored if it is damaged or if its entry is not in the log. The leader then
 * supplies the commit index.
 *
 *   the commit hint   Overwritten while the server runs, and never synced. It is a lower bound of the commit index.
 *                     It also has a lineage checksum, which identifies the history even if the log is destroyed.
 *   the stop mark     Written by a clean stop. It also guarantees that the server has never served a later state.
 *                     The guarantee ends when the server runs again, so startup deletes this file durably.
 */
import { RaftKvError } from "../../../base/errors.ts";
import type { TermsByLogIndex } from "../../raft/term-runs.ts";
import type { FileRepairableFromMemory } from "../file-scrubber.ts";
import type { FileSystem } from "../fs/file-system.ts";
import type { CommitHint, RecoveredStorage } from "../storage.ts";
import { encodeTextRecord, firstRecordOf } from "../text-record.ts";
import { canReadIntact } from "../read-outcome.ts";
import { removeFile } from "../fs/removal.ts";

export const COMMIT_HINT_FILE = "commit-hint";
/**
 * The file in which a clean stop records the commit index. It is named like an unfinished snapshot, so that older
 * releases delete it at startup. If the file survived a downgrade, it would become outdated as soon as the older
 * release committed more entries.
 */
export const CLEAN_STOP_FILE = "snapshot-9999999999999999.jsonl.tmp";

export class CommitIndexFiles {
  readonly #fs: FileSystem;
  readonly #directory: string;
  readonly #clusterId: string;
  /**
   * The position that COMMIT_HINT_FILE should contain, against which the file is checked for damage. Null disables the
   * check while the file may be torn: during a write, or after startup has found no valid position in it.
   */
  #expectedPositionInHintFile: CommitHint | null = null;
  #pendingHintFileRewrite: Promise<boolean> | null = null;

  constructor(fs: FileSystem, directory: string, clusterId: string) {
    this.#fs = fs;
    this.#directory = directory;
    this.#clusterId = clusterId;
  }

  get commitHintFile(): FileRepairableFromMemory {
    const path = `${this.#directory}/${COMMIT_HINT_FILE}`;
    return {
      path,
      isDamaged: async () => {
        const hinted = this.#expectedPositionInHintFile;
        if (hinted === null) return false;
        let isIntact = false;
        await canReadIntact(async () => {
          const bytes = await this.#fs.readFile(path);
          isIntact = bytes === null || firstRecordOf(bytes) !== null;
        });
        return !isIntact && this.#expectedPositionInHintFile === hinted;
      },
      tryRewrite: async () => {
        if (this.#expectedPositionInHintFile === null) return true;
        this.#pendingHintFileRewrite = this.#writeCommitHintFile(this.#expectedPositionInHintFile);
        return this.#pendingHintFileRewrite.finally(() => (this.#pendingHintFileRewrite = null));
      },
    };
  }

  /**
   * Reads the commit index from the clean-stop file, or else from the commit hint, and deletes the clean-stop file. The
   * caller must sync the directory before serving requests, to make the deletion durable.
   */
  async readIndexAndDeleteCleanStopFile(
    terms: TermsByLogIndex,
  ): Promise<Pick<RecoveredStorage, "committed">> {
    const marked = await this.#loadCommitPosition(CLEAN_STOP_FILE, terms);
    const mark = `${this.#directory}/${CLEAN_STOP_FILE}`;
    if (this.#fs.exists(mark)) await removeFile(this.#fs, mark, "noData");
    this.#expectedPositionInHintFile = await this.#loadCommitPosition(COMMIT_HINT_FILE, terms);
    const index = (marked ?? this.#expectedPositionInHintFile)?.index ?? null;
    return index === null ? {} : { committed: { index, coversServed: marked !== null } };
  }

  /** Implements Storage.saveCommitIndex. */
  async save(position: CommitHint, coversServed: boolean): Promise<void> {
    if (this.#pendingHintFileRewrite !== null) await this.#pendingHintFileRewrite;
    await this.#writeCommitHintFile(position);
    if (!coversServed || !(await this.#tryWriteCommitPosition(CLEAN_STOP_FILE, position))) return;
    await this.#fs.syncFile(`${this.#directory}/${CLEAN_STOP_FILE}`);
    await this.#fs.syncDirectory(this.#directory);
  }

  async #writeCommitHintFile(hint: CommitHint): Promise<boolean> {
    this.#expectedPositionInHintFile = null;
    const isWritten = await this.#tryWriteCommitPosition(COMMIT_HINT_FILE, hint);
    if (isWritten) this.#expectedPositionInHintFile = hint;
    return isWritten;
  }

  /**
   * Writes a committed position to the file `name`. Resolves to false on a disk error, and leaves it to the next log
   * write to report the failing disk.
   */
  async #tryWriteCommitPosition(name: string, hint: CommitHint): Promise<boolean> {
    try {
      await this.#fs.writeFile(`${this.#directory}/${name}`, encodeCommitHint(this.#clusterId, hint));
      return true;
    } catch (error) {
      if (error instanceof RaftKvError) return false;
      throw error;
    }
  }

  async #loadCommitPosition(name: string, terms: TermsByLogIndex): Promise<CommitHint | null> {
    const position = await readCommitHint(this.#fs, this.#directory, this.#clusterId, name);
    return position !== null && terms.termAt(position.index) === position.term ? position : null;
  }
}

export function encodeCommitHint(clusterId: string, { index, term, lineage }: CommitHint): Buffer {
  return encodeTextRecord(JSON.stringify({ clusterId, index, term, lineage }));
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
): Promise<CommitHint | null> {
  const path = `${directory}/${name}`;
  const json = fs.exists(path) ? firstRecordOf(await fs.readFile(path)) : null;
  const { clusterId, ...hint }: CommitHint & { readonly clusterId: string } = JSON.parse(json ?? "{}");
  return clusterId === ownClusterId ? hint : null;
}

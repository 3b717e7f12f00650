/**
 * Checks all files of a running member except its segments, and tracks the damaged files until they are replaced
 * (rule P13). A damaged file can be replaced from the member's memory:
 *
 *   state file, checkpoint    The next checkpoint replaces both.
 *   log file                  It gets no more entries, and is deleted once a checkpoint covers it.
 *   commit hint, users file   They are rewritten at once.
 *
 * The member exits if a file is missing (running-storage.ts), or if its state file belongs to another member.
 */
import type { LogIndex } from "../raft/entry.ts";
import type { FileSystem } from "./fs/file-system.ts";
import type { DiskLog } from "./log/disk-log.ts";
import { hasIntactHeader, MAX_LOG_HEADER_BYTES, type LogFile } from "./log/log-file.ts";
import { copyDamagedFileWithoutSync } from "./rebuild/damaged-files.ts";
import type { PathWithSizeAndChecksum } from "./snapshot/snapshot-stream.ts";
import { decodeStateFile, type StateFile, encodeStateFile } from "./state-file.ts";
import { ChecksumVerifier } from "./values/segment-reading.ts";
import { canReadIntact } from "./read-outcome.ts";
import { unusableFileError, corruptFileError } from "./refusal.ts";
import type { EndMark } from "./log/end-mark.ts";

/**
 * Chunks are small because checking the log means decoding it. That is far slower than computing a checksum, and blocks
 * client requests.
 */
const CHUNK_BYTES = 128 * 1024;
const MAX_LOG_ENTRIES_PER_READ = 512;

interface DamagedFile {
  readonly kind: "checkpoint" | "log" | "state";
  readonly path: string;
}

/** A file that is checked as a whole, and rewritten from memory if it is damaged. */
export interface FileRepairableFromMemory {
  readonly path: string;
  readonly isDamaged: () => Promise<boolean>;
  /** Rewrites the file from memory. Resolves to whether the write succeeded. */
  readonly tryRewrite: () => Promise<boolean>;
}

interface FileAwaitingRepair extends DamagedFile {
  /** Returns the index up to which the log must be compacted, so that the damaged file is no longer used. */
  readonly compactionIndexForRepair: () => LogIndex;
  readonly isReplaced: () => boolean;
}

export interface ScrubberDependencies {
  readonly fs: FileSystem;
  readonly directory: string;
  readonly stateFile: StateFile;
  readonly diskLog: DiskLog;
  readonly endMark: EndMark;
  /** Returns the file of the snapshot in use. */
  readonly currentCheckpointFile: () => PathWithSizeAndChecksum | null;
}

export class FileScrubber {
  /** Called once for each damaged file, after a copy of the file has been set aside. */
  onDamage: (file: DamagedFile) => void = () => {};
  readonly #dependencies: ScrubberDependencies;
  readonly #filesRepairableFromMemory: FileRepairableFromMemory[] = [];
  #damagedFiles: readonly FileAwaitingRepair[] = [];
  /** The writes in progress that save a copy of a damaged file, by the damaged file's path. */
  readonly #pendingCopiesOfDamagedFiles = new Map<string, Promise<void>>();
  #currentScan: AsyncGenerator<void> | null = null;

  constructor(files: ScrubberDependencies) {
    this.#dependencies = files;
    files.diskLog.onDamage = (logFile) => this.#reportLogDamage(logFile);
  }

  get hasDamage(): boolean {
    return this.#damagedFiles.length > 0;
  }

  get isCheckpointDamaged(): boolean {
    return this.#damagedFiles.some(({ kind, isReplaced }) => kind === "checkpoint" && !isReplaced());
  }

  addFileRepairableFromMemory(file: FileRepairableFromMemory): void {
    this.#filesRepairableFromMemory.push(file);
  }

  /**
   * Checks the next chunk, and resolves to whether the scan of all files is complete. Calls must not overlap. If no
   * file descriptor is free, rejects with RaftKvError "diskFull", the code for a shortage of either space or
   * descriptors.
   */
  async checkNextChunk(): Promise<boolean> {
    const pass = this.#currentScan ?? this.#checkAll();
    this.#currentScan = null;
    if ((await pass.next()).done !== true) this.#currentScan = pass;
    return this.#currentScan === null;
  }

  /**
   * Returns how far to compact the log after a new checkpoint at `index`, in order to get rid of damaged files. A
   * damaged log file is deleted only if the log is compacted past its end. Returns null if the checkpoint would make no
   * damaged file obsolete.
   */
  compactionIndexForRepair(index: LogIndex): LogIndex | null {
    const needed = this.#damagedFiles.filter(
      (each) => !each.isReplaced() && each.compactionIndexForRepair() <= index,
    );
    return needed.length === 0
      ? null
      : Math.max(...needed.map(({ compactionIndexForRepair }) => compactionIndexForRepair()));
  }

  /** Returns the damaged files that have been replaced, and stops tracking them. */
  takeRepairedFiles(): readonly DamagedFile[] {
    const replaced = this.#damagedFiles.filter(({ isReplaced }) => isReplaced());
    this.#damagedFiles = this.#damagedFiles.filter((each) => !replaced.includes(each));
    return replaced;
  }

  /** Records that a checkpoint is damaged. Public, because other readers of the file can find damage too. */
  reportCheckpointDamage(path: string): Promise<void> {
    const isReplaced = (): boolean => this.#dependencies.currentCheckpointFile()?.path !== path;
    return this.#reportDamage({ kind: "checkpoint", path, compactionIndexForRepair: () => 0, isReplaced });
  }

  #reportLogDamage(logFile: LogFile): Promise<void> {
    const { directory, diskLog } = this.#dependencies;
    return this.#reportDamage({
      kind: "log",
      path: `${directory}/${logFile.name}`,
      compactionIndexForRepair: () => logFile.terms.lastIndex,
      isReplaced: () => !diskLog.logFiles.includes(logFile),
    });
  }

  async #reportDamage(damage: FileAwaitingRepair): Promise<void> {
    const { path, isReplaced } = damage;
    if (this.#pendingCopiesOfDamagedFiles.has(path)) return this.#pendingCopiesOfDamagedFiles.get(path);
    if (isReplaced() || this.#damagedFiles.some((each) => each.path === path && !each.isReplaced())) return;
    const reporting = this.#saveDamagedCopy(damage);
    this.#pendingCopiesOfDamagedFiles.set(path, reporting);
    await reporting;
    this.#damagedFiles = [...this.#damagedFiles, damage];
    this.#pendingCopiesOfDamagedFiles.delete(path);
  }

  async #saveDamagedCopy(damage: FileAwaitingRepair): Promise<void> {
    await copyDamagedFileWithoutSync(this.#dependencies.fs, this.#dependencies.directory, damage.path);
    this.onDamage(damage);
  }

  /** Checks every file once, and pauses after about every `CHUNK_BYTES`. */
  async *#checkAll(): AsyncGenerator<void> {
    await this.#checkStateFile();
    this.#dependencies.endMark.rewrite();
    for (const file of this.#filesRepairableFromMemory) await this.#checkAndRepairFromMemory(file);
    let unpausedBytes = 0;
    for (const chunks of [this.#checkCheckpoint(), this.#checkLog()]) {
      for await (const bytes of chunks) {
        unpausedBytes += bytes;
        // Pause once per CHUNK_BYTES read. After a large entry, pause several times, to keep the same average read
        // rate.
        for (; unpausedBytes >= CHUNK_BYTES / 2; unpausedBytes -= CHUNK_BYTES) yield;
      }
    }
  }

  async #checkStateFile(): Promise<void> {
    const { fs, stateFile } = this.#dependencies;
    const { path, current } = stateFile;
    const isIntact = await canReadIntact(async () => {
      const bytes = await fs.readFile(path);
      if (bytes === null || stateFile.isSaving || stateFile.current !== current) return;
      const found = decodeStateFile(path, bytes);
      if (JSON.stringify(found.identity) !== JSON.stringify(current.identity))
        throw unusableFileError(path, "another server's file has replaced it while the server was running");
      // A full disk may have kept the start of an upgrade out of the file (upgrade-start.ts).
      if (
        Buffer.compare(encodeStateFile({ ...found, upgrade: current.upgrade }), encodeStateFile(current)) !==
        0
      )
        throw corruptFileError(path, null, "it is an older copy");
    });
    const isReplaced = (): boolean => stateFile.current !== current;
    if (!isIntact)
      await this.#reportDamage({ kind: "state", path, compactionIndexForRepair: () => 0, isReplaced });
  }

  async #checkAndRepairFromMemory({ path, isDamaged, tryRewrite }: FileRepairableFromMemory): Promise<void> {
    if (!(await isDamaged())) return;
    const damage: FileAwaitingRepair = {
      kind: "state",
      path,
      compactionIndexForRepair: () => 0,
      isReplaced: () => true,
    };
    await this.#saveDamagedCopy(damage);
    if (await tryRewrite()) this.#damagedFiles = [...this.#damagedFiles, damage];
  }

  /** Verifies the checkpoint's checksum. Yields the size of each chunk read. */
  async *#checkCheckpoint(): AsyncGenerator<number> {
    const checkpoint = this.#dependencies.currentCheckpointFile();
    if (checkpoint === null) return;
    const { path, sizeAndChecksum } = checkpoint;
    for (const check = new ChecksumVerifier(path, sizeAndChecksum); check.remainingBytes > 0;) {
      const length = Math.min(CHUNK_BYTES, check.remainingBytes);
      const { consumedBytes } = check;
      const isIntact = await this.#isRangeIntact(path, consumedBytes, length, (bytes) => {
        check.addChunk(bytes);
        return true;
      });
      if (!isIntact) return await this.reportCheckpointDamage(path);
      if (check.consumedBytes === consumedBytes) return;
      yield length;
    }
  }

  /**
   * Reads all log files in chunks, and yields each chunk's size so that the caller can limit the read rate.
   * `diskLog.read` reports unreadable entries through `diskLog.onDamage`.
   */
  async *#checkLog(): AsyncGenerator<number> {
    const { directory, diskLog } = this.#dependencies;
    const { logFiles, lastIndex } = diskLog;
    for (const logFile of logFiles) {
      const { name, firstIndex, entryOffsets } = logFile;
      if (!(await this.#isRangeIntact(`${directory}/${name}`, 0, MAX_LOG_HEADER_BYTES, hasIntactHeader)))
        await diskLog.markDamaged(logFile);
      for (let from = firstIndex; diskLog.logFiles.includes(logFile);) {
        const through = Math.min(lastIndex, logFile.terms.lastIndex, diskLog.lastReadableIndex);
        if (from > through) break;
        const read = await diskLog.read(from, {
          through,
          maxEntries: MAX_LOG_ENTRIES_PER_READ,
          maxBytes: CHUNK_BYTES,
        });
        if (read === null) break;
        const start = entryOffsets[from - firstIndex] ?? 0;
        from += read.entries.length;
        const bytes = (entryOffsets[from - firstIndex] ?? entryOffsets.at(-1) ?? 0) - start;
        yield read.entries.length === MAX_LOG_ENTRIES_PER_READ ? CHUNK_BYTES : bytes;
      }
    }
  }

  /** Resolves to false if a range of an existing file is unreadable or fails `test`. Resolves to true for a missing file. */
  async #isRangeIntact(
    path: string,
    offset: number,
    length: number,
    test: (bytes: Uint8Array) => boolean,
  ): Promise<boolean> {
    let hasPassed = true;
    const isRead = await canReadIntact(async () => {
      const file = await this.#dependencies.fs.openRead(path);
      if (file !== null) hasPassed = test(await file.read(offset, length).finally(() => file.close()));
    });
    return isRead && hasPassed;
  }
}

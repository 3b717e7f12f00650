import { SlowReads } from "./os/slow-reads.ts";
import { toBufferList, type FileSystem, type ReadableFile } from "../../engine/storage/fs/file-system.ts";
import { wrapFileSystem, type OperationWrapper } from "../../engine/storage/fs/wrapped-file-system.ts";
import type { SimEnvironment } from "../environment.ts";
import type { DiskSettings } from "../settings.ts";
import { MemoryDisk, type FileFaultChooser, type FileOperation } from "./memory-file-system.ts";
import type { SimProcess } from "./process.ts";

/** The directory in which each simulated server keeps its data. */
export const STATE_DIRECTORY = "raft_state";

export interface DiskHooks {
  /** Called before each file operation that a server process performs. */
  readonly onOperation: (operation: FileOperation) => void;
  /** Called once the replacement of the state file is durable. */
  readonly onStateFileReplaced: () => void;
}

/**
 * The simulated disk of one server. It outlives the server's processes, can lose unsynced data in a power failure, and
 * can fill up.
 */
export class SimDisk {
  readonly #environment: Pick<SimEnvironment, "random" | "faultCounter">;
  readonly #hooks: DiskHooks;
  #disk: MemoryDisk;
  /**
   * Files whose fsync has failed. The kernel then marks their dirty pages as clean, although they never reached the
   * disk, and later fsyncs succeed without writing them.
   */
  readonly #pathsWithFailedFsync = new Set<string>();
  /** Whether an operation found the disk full since `limitFreeSpaceTo`. */
  #hasReportedDiskFull = false;
  /** The number of files that the server's most recent process has open. */
  openFileCount = 0;
  readonly slowReads: SlowReads = new SlowReads();
  /** How much longer than other operations each fsync takes. */
  syncLatencyUs = 0;
  settings: DiskSettings;

  constructor(
    environment: Pick<SimEnvironment, "random" | "faultCounter">,
    settings: DiskSettings,
    hooks: DiskHooks,
  ) {
    this.#environment = environment;
    this.settings = settings;
    this.#hooks = hooks;
    this.#disk = this.#newEmptyDisk();
  }

  /**
   * Returns a file system for one simulated process. File operations are delayed by the timers of that process
   * (`clock`), so they never complete once it has died.
   */
  mount(clock: SimProcess): FileSystem {
    const delayed = <T>(operation: () => Promise<T>): Promise<T> =>
      new Promise((resolve, reject) => {
        clock.scheduleIoCallback(this.#latencyUs(), () => void operation().then(resolve, reject));
      });
    this.openFileCount = 0;
    const onOpen = (): (() => void) => {
      this.openFileCount += 1;
      return () => (this.openFileCount -= 1);
    };
    const wrapFile = (file: ReadableFile): ReadableFile => this.slowReads.wrap(file, clock);
    const slowFsync: FsyncWrapper = (path, sync) =>
      this.syncLatencyUs === 0
        ? this.#fsyncWrapper(path, sync)
        : new Promise((resolve) => {
            clock.scheduleIoCallback(this.syncLatencyUs, () => resolve(this.#fsyncWrapper(path, sync)));
          });
    return delayedFileSystem(this.#disk.mount(this.#chooseFault), delayed, slowFsync, onOpen, wrapFile);
  }

  /** Direct access to the files, without latency or faults, for setup and for injecting damage. */
  get faultFreeFileSystem(): FileSystem {
    return this.#disk.mount();
  }

  /** Whether any file that the server needs for recovery has unsynced changes. */
  get isDirty(): boolean {
    return this.#disk.hasUnsyncedFileMatching(isNeededForRecovery);
  }

  /** A copy of the file system that contains only the synced data. */
  get filesAfterPowerLoss(): FileSystem {
    return this.#disk.copyDurableState().mount();
  }

  /** The size of all files together. */
  get usedBytes(): number {
    return this.#disk.usedBytes;
  }

  get freeBytes(): number {
    return this.#disk.freeBytes;
  }

  get capacityBytes(): number {
    return this.#disk.capacityBytes;
  }

  get hasCapacityLimit(): boolean {
    return this.#disk.capacityBytes !== Infinity;
  }

  /** Fills the disk until `freeBytes` are left. With 0, even writes into the log's preallocated space fail. */
  limitFreeSpaceTo(freeBytes: number): void {
    this.#hasReportedDiskFull = false;
    this.#disk.capacityBytes = this.#disk.usedBytes + freeBytes;
    this.#disk.isCopyOnWrite = this.#environment.random.chance(0.5);
    this.#disk.overwritesNeedSpace = this.#disk.isCopyOnWrite || freeBytes === 0;
  }

  /** Uses up any space that has been freed since `limitFreeSpaceTo`, as another program on the machine might. */
  shrinkCapacityToUsedBytes(): void {
    this.#disk.capacityBytes = Math.min(this.#disk.capacityBytes, this.#disk.usedBytes);
  }

  /** Makes the disk's capacity unlimited again. */
  removeCapacityLimit(): void {
    this.#disk.capacityBytes = Infinity;
  }

  /** Runs `work` with unlimited capacity, so that a fault can modify files on a full disk. */
  withUnlimitedCapacity(work: () => void): void {
    const { capacityBytes } = this.#disk;
    this.#disk.capacityBytes = Infinity;
    work();
    this.#disk.capacityBytes = capacityBytes;
  }

  /** Replaces the disk by an empty one. */
  replaceWithEmpty(): void {
    this.#disk.killAllProcesses();
    this.#disk = this.#newEmptyDisk();
    this.#pathsWithFailedFsync.clear();
  }

  /** Simulates a process crash without a power loss. Unsynced data normally survives in the page cache. */
  onProcessDied(): void {
    this.#disk.killAllProcesses();
    // After a failed fsync, the page cache has data that will never reach the disk. Drop the cache, so that the next
    // process cannot read that data.
    if (this.#pathsWithFailedFsync.size > 0) this.losePower();
  }

  /** Drops a random part of the unsynced data. */
  losePower(): void {
    const { random } = this.#environment;
    const shares = [0, 0.3, 0.7, 1] as const;
    // Give the first unsynced change its own survival probability, so that it is often lost while later changes
    // survive. This is a hard case for recovery, because the first change usually shares a disk sector with durable log
    // entries.
    let share: number = random.pick(shares);
    const shareOfOthers = random.pick(shares);
    this.#disk.crash(() => {
      const isKept = random.chance(share);
      share = shareOfOthers;
      return isKept;
    });
    this.#pathsWithFailedFsync.clear();
  }

  #newEmptyDisk(): MemoryDisk {
    const disk = new MemoryDisk();
    disk.onFull = () => {
      if (!this.#hasReportedDiskFull) this.#environment.faultCounter.increment("diskFull");
      this.#hasReportedDiskFull = true;
    };
    return disk;
  }

  readonly #chooseFault: FileFaultChooser = (operation) => {
    const { name, path } = operation;
    this.#hooks.onOperation(operation);
    if (name === "removeFile" && path.endsWith(".values") && this.faultFreeFileSystem.exists(path))
      this.#environment.faultCounter.increment("segmentDeleted");
    const isSync = name === "append.sync" || name === "syncFile" || name === "syncDirectory";
    if (!isSync || !this.#environment.random.chance(this.settings.fsyncError)) return null;
    this.#environment.faultCounter.increment("fsyncError");
    this.#pathsWithFailedFsync.add(path);
    return { kind: "refuse", message: "EIO: fsync failed" };
  };

  /**
   * Runs an fsync of `path`. Once an fsync of a path has failed, later fsyncs of that path report success but write
   * nothing, until the process ends. `#pathsWithFailedFsync` explains why.
   */
  readonly #fsyncWrapper: FsyncWrapper = async (path, sync) => {
    if (!this.#pathsWithFailedFsync.has(path)) await sync();
    if (path === STATE_DIRECTORY) this.#hooks.onStateFileReplaced();
  };

  #latencyUs(): number {
    const { random, faultCounter } = this.#environment;
    const { latencyMinUs, latencyMaxUs, slow, slowMaxUs } = this.settings;
    if (random.chance(slow)) {
      faultCounter.increment("slowDisk");
      return random.int(latencyMaxUs, latencyMaxUs + slowMaxUs);
    }
    return random.intSkewedToMin(latencyMinUs, latencyMaxUs);
  }
}

/**
 * Returns whether recovery may need all of this file's contents. Returns false for:
 * - the lock, temporary files, `commit-hint`, `synced-end` and `state-copy`, which recovery can do without.
 * - the journal, the metrics, the peers' addresses, the users' copy and the reserve, which recovery does not read.
 * - segments. Recovery needs only the bytes that the checkpoint refers to, and those bytes are checked separately.
 */
function isNeededForRecovery(name: string): boolean {
  return !/^lock$|^commit-hint$|^synced-end$|^state-copy|^segment-|\.jsonl$|^peer-hint|^users|^reserve$|\.tmp$|\.part$/.test(
    name,
  );
}

/**
 * The size of the largest append that completes immediately. Larger appends are asynchronous, as in os-file-system.ts.
 * The limit is lower here because simulated values are small.
 */
const MAX_APPEND_BYTES_WITHOUT_DELAY = 512;

/** Called when a file was opened. Returns the function to call when it is closed. */
type FileOpenAndCloseListener = () => () => void;
type FsyncWrapper = (path: string, sync: () => Promise<void>) => Promise<void>;

/** Returns a view of `fs` that adds latency. Each operation takes effect atomically when its delay ends. */
export function delayedFileSystem(
  fs: FileSystem,
  delayed: OperationWrapper,
  fsync: FsyncWrapper,
  onOpen: FileOpenAndCloseListener,
  wrapFile: (file: ReadableFile, path: string) => ReadableFile,
): FileSystem {
  return {
    ...wrapFileSystem(fs, delayed),
    syncFile: (path) => delayed(() => fsync(path, () => fs.syncFile(path))),
    syncDirectory: (path) => delayed(() => fsync(path, () => fs.syncDirectory(path))),

    async openRead(path) {
      const file = await delayed(() => fs.openRead(path));
      if (file === null) return null;
      const onClose = onOpen();
      return wrapFile(
        {
          size: file.size,
          read: (offset, maxBytes) => delayed(() => file.read(offset, maxBytes)),
          readInto: (target, at, maxBytes, offset) => file.readInto(target, at, maxBytes, offset),
          close: () => delayed(() => file.close()).finally(onClose),
        },
        path,
      );
    },

    async openAppend(path, paddingBytes) {
      const file = await delayed(() => fs.openAppend(path, paddingBytes));
      const onClose = onOpen();
      return {
        get size() {
          return file.size;
        },
        append: (data) =>
          toBufferList(data).reduce((sum, { length }) => sum + length, 0) <= MAX_APPEND_BYTES_WITHOUT_DELAY
            ? file.append(data)
            : delayed(() => file.append(data)),
        pad: (byteLength) => file.pad(byteLength),
        overwrite: (data) => file.overwrite(data),
        sync: () => delayed(() => fsync(path, () => file.sync())),
        truncate: (size) => delayed(() => file.truncate(size)),
        close: () => delayed(() => file.close()).finally(onClose),
      };
    },
  };
}

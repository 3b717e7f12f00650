/**
 * A file that reserves disk space (rule I8). When a write fails on a full disk, the reserve file is shortened and the
 * write is retried. The file's content is never read. node/maintenance/disk-policy.ts decides its size.
 *
 * Any write may take space from the reserve. The limits on its use apply only when the leader accepts a request.
 * Once the file is larger than 4 MiB, it is flushed as it grows (rule G13).
 */
import { isDiskFull, nullIfRaftKvError, type RaftKvError } from "../../../base/errors.ts";
import type { AppendableFile, FileSystem } from "./file-system.ts";
import { retryingFileSystem } from "./retrying-file-system.ts";
import { truncateOpenFile, removeFile } from "./removal.ts";

/** The name must not change, because earlier releases delete this file by name when they erase a member. */
const RESERVE_FILE_NAME = "reserve";
const MIB = 1024 * 1024;
/**
 * The reserve shrinks in steps of `reserveUnitBytes` divided by this number. The steps are small because another program
 * may take any freed space that the member does not use.
 */
const SHRINK_STEPS_PER_RESERVE_UNIT = 4;
const RANDOM_FILL_BYTES = 256 * 1024;
/**
 * The most that one `resize` adds. This keeps a resize short, because a write that needs reserved space must wait until
 * the resize ends.
 */
const MAX_BYTES_ADDED_PER_RESIZE = 4 * MIB;
/**
 * A reserve above this size is synced as it grows. The kernel would otherwise flush all of it at once, and delay the
 * fsyncs of the log.
 */
const MAX_UNSYNCED_BYTES = 4 * MIB;

let incompressibleFiller: Uint8Array | null = null;

export class DiskReserve {
  /** Resolves to the free space on the disk; null if that is not known. */
  readonly measureFreeDiskBytes: () => Promise<number | null>;
  /** Called when a write has found the disk full, just before the reserve shrinks to make room for it. */
  onReserveUsed: () => void = () => {};
  /** The unit of the reserve's target size: 1 MiB, or less on the simulator's small disks. */
  readonly reserveUnitBytes: number;
  /**
   * The file operations that have failed on a full disk and are being retried. The reserve does not grow while there
   * are any.
   *
   * An operation may keep failing however much space is freed, as when the disk is out of inodes. If the reserve were
   * refilled meanwhile, the retries would drain it again, in an endless loop.
   */
  readonly operationsAwaitingSpace = new Set<object>();
  readonly #fs: FileSystem;
  readonly #path: string;
  #sizeBytes = 0;
  #timesSpaceFreed = 0;
  #operationQueueTail: Promise<unknown> = Promise.resolve();

  constructor(
    fs: FileSystem,
    directory: string,
    freeBytes: DiskReserve["measureFreeDiskBytes"],
    unitBytes: number = MIB,
  ) {
    this.reserveUnitBytes = unitBytes;
    this.#fs = fs;
    this.#path = `${directory}/${RESERVE_FILE_NAME}`;
    this.measureFreeDiskBytes = freeBytes;
  }

  /** The file's size after the last change; 0 if it was deleted since. */
  get size(): number {
    return this.#fs.exists(this.#path) ? this.#sizeBytes : 0;
  }

  /** How often the reserve has freed space. If the count has grown since a failed write began, a retry may succeed. */
  get timesSpaceFreed(): number {
    return this.#timesSpaceFreed;
  }

  /** Frees some space for a write that has failed with `error`. Resolves to whether the write should be repeated. */
  async tryFreeSpaceAfterError(error: RaftKvError): Promise<boolean> {
    if (!isDiskFull(error) || isOutOfDescriptors(error)) return false;
    const before = this.#timesSpaceFreed;
    if (!this.#fs.exists(this.#path)) {
      // A concurrent call may be deleting the reserve file. Wait for it, because that frees space too.
      await this.#operationQueueTail;
      return this.#timesSpaceFreed > before;
    }
    this.onReserveUsed();
    await this.#queueFileChange(async (file) => {
      if (file.size === 0) return;
      await this.#shrink(
        file,
        Math.max(0, file.size - this.reserveUnitBytes / SHRINK_STEPS_PER_RESERVE_UNIT),
      );
      this.#timesSpaceFreed += 1;
    });
    return this.#timesSpaceFreed > before;
  }

  /** Wraps `fs` so that a write on a full disk takes space from the reserve. The write fails only when the reserve is used up. */
  wrapToUseReserveWhenFull(fs: FileSystem): FileSystem {
    const drawOrFail = async (error: RaftKvError): Promise<void> => {
      if (!(await this.tryFreeSpaceAfterError(error))) throw error;
    };
    return retryingFileSystem(fs, drawOrFail, this);
  }

  /**
   * Grows or shrinks the reserve file towards a target size, as far as the disk allows. `sizeFor` computes the target
   * from the current size.
   */
  resize(sizeFor: (size: number) => number): Promise<void> {
    return this.#queueFileChange(async (file) => {
      const size = Math.min(sizeFor(file.size), file.size + MAX_BYTES_ADDED_PER_RESIZE);
      if (size < file.size) return this.#shrink(file, size);
      if (size === file.size || this.operationsAwaitingSpace.size > 0) return;
      while (file.size < size)
        await file.append((incompressibleFiller ??= makeIncompressibleBytes()).subarray(0, size - file.size));
      // The sync only spreads out the disk writes (MAX_UNSYNCED_BYTES), so a failure is harmless.
      if (size > MAX_UNSYNCED_BYTES) await this.#fs.syncFile(this.#path).catch(nullIfRaftKvError);
    });
  }

  async #shrink(file: AppendableFile, size: number): Promise<void> {
    try {
      await truncateOpenFile(file, size, "noData");
    } catch (error) {
      if (!isDiskFull(error)) throw error;
      // A copy-on-write file system needs free space even to truncate a file, so delete the reserve instead.
      await removeFile(this.#fs, this.#path, "noData");
    }
  }

  #queueFileChange(work: (file: AppendableFile) => Promise<void>): Promise<void> {
    const run = async (): Promise<void> => {
      const file = await this.#fs.openAppend(this.#path);
      await work(file).finally(() => {
        this.#sizeBytes = file.size;
        return file.close();
      });
    };
    const done = this.#operationQueueTail.then(run).catch((error: unknown) => {
      if (!isDiskFull(error)) throw error;
    });
    this.#operationQueueTail = done.catch(() => {});
    return done;
  }
}

/** Returns bytes that a file system cannot compress. */
function makeIncompressibleBytes(): Uint8Array {
  const words = new Int32Array(RANDOM_FILL_BYTES / 4);
  for (let at = 0, word = 1; at < words.length; at++) {
    word ^= word << 13;
    word ^= word >>> 17;
    words[at] = word ^= word << 5;
  }
  return new Uint8Array(words.buffer);
}

/** Returns whether a "diskFull" error is really a lack of file descriptors, which free space cannot fix. */
export function isOutOfDescriptors({ cause }: RaftKvError): boolean {
  return cause instanceof Error && "code" in cause && (cause.code === "EMFILE" || cause.code === "ENFILE");
}

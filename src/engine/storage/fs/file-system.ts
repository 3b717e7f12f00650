/**
 * What storage needs from an operating system. os-file-system.ts implements it, and the simulator has one in memory.
 *
 * Durability: the content of a file survives a power loss after `AppendableFile.sync` or `syncFile`. Its name (created, renamed
 * or removed) survives after `syncDirectory` of its directory.
 *
 * Errors: every method rejects with a RaftKvError whose message contains the path.
 *   "diskFull"   There was no free disk space (ENOSPC, EDQUOT) or no free file descriptor (EMFILE, ENFILE). The call can be
 *                repeated. A part of the data may have been written.
 *   "io"         Anything else. A failed sync is always "io": it must not be repeated, because the kernel may have dropped
 *                the data that it could not write, and a second sync would succeed.
 *
 * Paths are separated by "/".
 */
import { RaftKvError } from "../../../base/errors.ts";

/** An open file was deleted, moved or replaced. This is not a disk failure. */
export class VanishedFileError extends RaftKvError {
  constructor(path: string) {
    super("io", `${path} was deleted, moved or replaced while it was open`);
  }
}

/** The metadata that a file system records about a file. It is preserved by a rename, a reboot, and a snapshot of the volume. */
export interface FileMetadata {
  /** An identifier that differs between a file and its copy. */
  readonly id: string;
  /** The creation time; 0 if the file system does not record it. */
  readonly createdAtMs: number;
  /** When the content was last written. Unlike `statusChangedAtMs`, it can be backdated, for example by `cp -a`. */
  readonly modifiedAtMs: number;
  /** When the content or an attribute last changed. */
  readonly statusChangedAtMs: number;
}

export interface FileSystem {
  /** Returns an id that differs after anything that may have dropped unsynced writes, such as a power loss. */
  bootId(): string;
  /** Returns whether there is a file at `path`. Synchronous, as it takes only 2 µs. */
  exists(path: string): boolean;
  /** Returns a unique id of the file or directory at `path`, such as its device and inode, or null if it does not exist. */
  uniqueFileIdOf(path: string): string | null;
  /** Returns the id and timestamps of a file or directory, or null if it does not exist. */
  metadataOf(path: string): FileMetadata | null;
  /** Resolves to the content of the file; null if it does not exist. */
  readFile(path: string): Promise<Uint8Array | null>;
  /** Creates the file or overwrites it in place. Neither atomic nor durable. */
  writeFile(path: string, data: Uint8Array): Promise<void>;
  syncFile(path: string): Promise<void>;
  /** Renames atomically, and replaces `to` if it exists. A directory can only be renamed to an unused name. */
  rename(from: string, to: string): Promise<void>;
  /** Gives a file a second name, which must be unused. A file system without hard links gets a synced copy instead. */
  link(from: string, to: string): Promise<void>;
  /** Deletes a file, if it exists. */
  removeFile(path: string): Promise<void>;
  /** Deletes a directory, if it exists and is empty. */
  removeDirectory(path: string): Promise<void>;
  /** Creates the directory and its missing parents. Does nothing if it exists. */
  makeDirectory(path: string): Promise<void>;
  /** Resolves to the sorted names in the directory; null if it does not exist. */
  listDirectory(path: string): Promise<readonly string[] | null>;
  syncDirectory(path: string): Promise<void>;
  /**
   * Opens a file for reading, or resolves to null if it does not exist. An open file stays readable after it is
   * removed.
   *
   * With `staysOnDisk`, the caller promises not to move or remove the file. Its descriptor can then be closed and
   * reopened on demand, so the descriptor limit does not restrict the number of such files.
   */
  openRead(path: string, staysOnDisk?: boolean): Promise<ReadableFile | null>;
  /**
   * Opens a file for appending, and creates it if necessary. Its last `paddingBytes` bytes are preallocated NULs, which
   * appends overwrite.
   */
  openAppend(path: string, paddingBytes?: number): Promise<AppendableFile>;
  /**
   * Creates and locks a file at `path`. Resolves to null if any process, including this one, already holds the lock.
   * The lock is released when the process exits. Other code must not open the lock file.
   */
  lock(path: string): Promise<FileLock | null>;
}

export interface ReadableFile {
  /** The size when the file was opened, in bytes. */
  readonly size: number;
  /** Returns the bytes from `offset` on; fewer than `maxBytes` only at the end of the file. */
  read(offset: number, maxBytes: number): Promise<Uint8Array>;
  /** Reads synchronously into `target` at `at`, and returns the byte count. Also sees data appended after the file was opened. */
  readInto(target: Uint8Array, at: number, maxBytes: number, offset: number): number;
  /** Only a file that was opened with `staysOnDisk` may have it. */
  readonly pageCache?: PageCache | undefined;
  close(): Promise<void>;
}

/** The cached part of one file. No method fails, and all may be called after the file was closed or removed. */
export interface PageCache {
  /**
   * Fills `target[at..at+length)` if that needs no disk. After "unknown", the caller must use `readInto`: the read has
   * failed, or the system cannot tell what is cached.
   */
  tryRead(target: Uint8Array, at: number, length: number, offset: number): "read" | "cold" | "unknown";
  /** Loads bytes into the cache. Occupies a thread of the pool meanwhile. */
  load(offset: number, length: number): Promise<void>;
  /** Asks the kernel to load bytes into the cache, without a thread that waits for them. */
  startLoading(offset: number, length: number): void;
}

/** Bytes, a string as UTF-8, or several buffers in a row. */
export type DataToAppend = Uint8Array | string | readonly Uint8Array[];

/** Whether appended data is worth keeping in the page cache. The hint changes neither content nor durability. */
export type CacheHint = "mayBeRead" | "rarelyRead";

export function toBufferList(data: DataToAppend): readonly Uint8Array[] {
  if (typeof data === "string") return [Buffer.from(data)];
  return data instanceof Uint8Array ? [data] : data;
}

/** A file that is open for appending. Calls must not overlap, except that `append` and `overwrite` may run during a `sync`. */
export interface AppendableFile {
  /** The size of the appended data in bytes, without the preallocated padding. */
  readonly size: number;
  /** How many of the bytes that were appended since the file was opened have bypassed the page cache. */
  readonly directBytes?: number;
  /**
   * Appends the data without a sync. The caller must not modify `data` until this resolves. After a rejection, the
   * file may contain a part of it. A large append that is "rarelyRead" may bypass the page cache.
   */
  append(data: DataToAppend, hint?: CacheHint): Promise<void>;
  /**
   * Preallocates space by writing NULs after the data. Later appends overwrite this padding, readers see it, and
   * `truncate` removes it. On a full disk, the padding may be shorter than requested.
   */
  pad(byteLength: number): Promise<void>;
  /**
   * Overwrites the start of the file synchronously, without an fsync. May be called during a `sync`. Fails with the
   * same errors as `append`.
   */
  overwrite(data: Uint8Array): void;
  /** Resolves to the content of a file that was deleted while it was open; to null if it still has a name. */
  recoverContentIfUnlinked?(): Promise<Uint8Array | null>;
  /**
   * Makes everything durable that was appended before the call. Rejects if the fsync fails, or if the file was deleted,
   * moved or replaced, because a restart would not find the data. A deletion, move or replacement within the last 5 ms
   * may go unnoticed.
   */
  sync(): Promise<void>;
  /** Cuts the file to `size` bytes. Not durable before the next `sync`. */
  truncate(size: number): Promise<void>;
  close(): Promise<void>;
}

export interface FileLock {
  release(): Promise<void>;
}

/** Returns the result of `work`. Closes `opened` if `work` fails. */
export async function closeOnError<T>(
  opened: { close(): Promise<void> },
  work: () => Promise<T>,
): Promise<T> {
  try {
    return await work();
  } catch (error) {
    await opened.close().catch(() => {});
    throw error;
  }
}

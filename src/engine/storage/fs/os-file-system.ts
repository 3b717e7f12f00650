/** The file system of the operating system. In storage, only this module, direct-writer.ts and os-page-cache.ts call it. */
import { Database, SQLiteError } from "bun:sqlite";
import {
  closeSync,
  constants,
  existsSync,
  fdatasync,
  openSync,
  readFileSync,
  readSync,
  statSync,
  type Stats,
  writeSync,
} from "node:fs";
import { copyFile, link, mkdir, open, readdir, rename, rm, rmdir, type FileHandle } from "node:fs/promises";

import { AssertionError } from "../../../base/assert.ts";
import { fileDescriptorBudget } from "../../../base/process/descriptors.ts";
import { describeError, errnoOf, RaftKvError } from "../../../base/errors.ts";
import { requireLibc } from "../../../base/process/libc.ts";
import { restrictUmask } from "../../../base/process/umask.ts";
import { DIRECT_BLOCK_BYTES, DirectWriter } from "./direct-writer.ts";
import {
  toBufferList,
  VanishedFileError,
  type CacheHint,
  type DataToAppend,
  type AppendableFile,
  type FileSystem,
  type FileLock,
  type ReadableFile,
  type FileMetadata,
} from "./file-system.ts";
import { OsPageCache } from "./os-page-cache.ts";
import { DescriptorPool, ReopenableFile } from "./reopened-file.ts";

export interface FileIoMeter {
  recordAppend(byteLength: number, durationMs: number): void;
  recordSync(durationMs: number): void;
}

/** The limit on attempts to lock a file that keeps being replaced. */
const MAX_LOCK_ATTEMPTS = 10;

/** Errors that may be temporary: no free space, quota exceeded, or no free descriptor in this process or the system. */
const EXHAUSTION_ERRNOS: ReadonlySet<string> = new Set(["ENOSPC", "EDQUOT", "EMFILE", "ENFILE"]);

/**
 * The minimum time between checks that an open file is still at its path. A check in every sync would cost 3 % of a
 * busy follower's CPU time.
 */
const UNLINK_CHECK_INTERVAL_MS = 5;

/** Appends up to this size are synchronous, because using the thread pool costs more than writing to the page cache. */
const MAX_BLOCKING_WRITE_BYTES = 64 * 1024;
/** A direct write is one more request to the disk before the sync. Below this size, it costs more than it saves. */
const MIN_DIRECT_WRITE_BYTES = 64 * 1024;
/** IOV_MAX of Linux and macOS. */
const MAX_WRITE_BUFFERS = 1024;

/** Without O_NONBLOCK, opening a named pipe would wait until another process writes to it. */
const READ_FLAGS = constants.O_RDONLY | constants.O_NONBLOCK;
/** O_APPEND is omitted, because it would put every write after the preallocated padding. */
const WRITE_FLAGS = constants.O_RDWR | constants.O_CREAT;

/** The C library of macOS; null on other systems. See flushDriveCache. */
const MACOS_LIBC = process.platform === "darwin" ? requireLibc("driveCache") : null;
const F_FULLFSYNC = 51;

let zeroBuffer = Buffer.alloc(0);
let descriptorPool: DescriptorPool | null = null;

export class OsFileSystem implements FileSystem {
  readonly #meterForPath: (path: string) => FileIoMeter | null;

  /** `meterOf` returns the recorder of write and sync durations for a file that is opened for appending. */
  constructor(meterOf: (path: string) => FileIoMeter | null = () => null) {
    this.#meterForPath = meterOf;
    // Other users of the machine must not be able to read the data files or the server logs.
    restrictUmask();
  }

  bootId(): string {
    try {
      return readFileSync("/proc/sys/kernel/random/boot_id", "latin1").trim();
    } catch {
      // Linux's boot id is unavailable. A random id never matches a saved one, so every crash counts as a power loss.
      return crypto.randomUUID();
    }
  }

  exists(path: string): boolean {
    return existsSync(path);
  }

  uniqueFileIdOf(path: string): string | null {
    return deviceAndInodeOf(path);
  }

  metadataOf(path: string): FileMetadata | null {
    const stats = statIfExists(path);
    if (stats === undefined) return null;
    const { birthtimeMs: createdMs, mtimeMs: modifiedMs, ctimeMs: changedMs } = stats;
    // Prefer the creation time as the id: device numbers change at a reboot, and a restore often reuses inodes.
    return {
      id: String(createdMs || stats.ino),
      createdAtMs: createdMs,
      modifiedAtMs: modifiedMs,
      statusChangedAtMs: changedMs,
    };
  }

  async readFile(path: string): Promise<Uint8Array | null> {
    return nullOnErrno(["ENOENT"], `cannot read ${path}`, async () => {
      const { handle } = await openFile(path, "r");
      try {
        return await handle.readFile();
      } finally {
        await handle.close();
      }
    });
  }

  async writeFile(path: string, data: Uint8Array): Promise<void> {
    await withErrorContext(`cannot write ${path}`, () => Bun.write(path, data, { createPath: false }));
  }

  async syncFile(path: string): Promise<void> {
    await syncPath(path, `cannot sync ${path}`);
  }

  async rename(from: string, to: string): Promise<void> {
    await withErrorContext(`cannot rename ${from} to ${to}`, () => rename(from, to));
  }

  async link(from: string, to: string): Promise<void> {
    const what = `cannot link ${from} to ${to}`;
    if ((await nullOnErrno(["EPERM", "ENOTSUP", "ENOSYS"], what, () => link(from, to))) !== null) return;
    await withErrorContext(what, () => copyFile(from, to, constants.COPYFILE_EXCL));
    await this.syncFile(to);
  }

  async removeFile(path: string): Promise<void> {
    await withErrorContext(`cannot remove ${path}`, () => rm(path, { force: true }));
  }

  async removeDirectory(path: string): Promise<void> {
    await nullOnErrno(["ENOENT", "ENOTEMPTY", "EEXIST"], `cannot remove ${path}`, () => rmdir(path));
  }

  async makeDirectory(path: string): Promise<void> {
    await withErrorContext(`cannot create directory ${path}`, () => mkdir(path, { recursive: true }));
  }

  async listDirectory(path: string): Promise<readonly string[] | null> {
    const names = await nullOnErrno(["ENOENT"], `cannot list ${path}`, () => readdir(path));
    return names === null ? null : names.toSorted();
  }

  async syncDirectory(path: string): Promise<void> {
    await syncPath(path, `cannot sync directory ${path}`);
  }

  async openRead(path: string, staysOnDisk = false): Promise<ReadableFile | null> {
    return nullOnErrno(["ENOENT"], `cannot open ${path}`, async () => {
      const { handle, size } = await openFile(path, "r");
      if (!staysOnDisk) return new OsReadableFile(path, handle, size);
      await handle.close();
      descriptorPool ??= new DescriptorPool(fileDescriptorBudget().maxOpenValueFiles, {
        open: (name) => openSync(name, READ_FLAGS),
        close: closeSync,
      });
      return new ReopenableReadableFile(new ReopenableFile(path, descriptorPool), size);
    });
  }

  async openAppend(path: string, paddingBytes = 0): Promise<AppendableFile> {
    return withErrorContext(`cannot open ${path}`, async () => {
      const { handle, size, inode } = await openFile(path, "a");
      return new OsAppendableFile(path, handle, size, paddingBytes, inode, this.#meterForPath(path));
    });
  }

  /**
   * Uses an exclusive SQLite transaction, because Bun has no file locks. The kernel releases the lock at process exit.
   * Retries if the locked file is no longer at `path`, because `eraseServer` may have deleted it meanwhile.
   */
  async lock(path: string): Promise<FileLock | null> {
    for (let attempts = 0; attempts < MAX_LOCK_ATTEMPTS; attempts++) {
      const before = deviceAndInodeOf(path);
      const database = tryLockWithSqlite(path);
      if (database === null) return null;
      if (before !== null && before === deviceAndInodeOf(path)) {
        return { release: async () => database.close() };
      }
      database.close();
    }
    throw new RaftKvError("io", `cannot lock ${path}: something keeps replacing it`);
  }
}

class OsAppendableFile implements AppendableFile {
  directBytes = 0;
  readonly #path: string;
  readonly #handle: FileHandle;
  readonly #inode: string;
  #size: number;
  /** No padding lies beyond this offset. */
  #paddingEnd: number;
  /** Undefined until an append needs it; null if direct writes are unavailable. */
  #directWriter: DirectWriter | null | undefined;
  /** When a sync last checked that the path still leads to this file. */
  #lastUnlinkCheckAtMs = -Infinity;
  #pendingSync: Promise<unknown> | null = null;
  readonly #meter: FileIoMeter | null;

  constructor(
    path: string,
    handle: FileHandle,
    size: number,
    paddingBytes: number,
    inode: string,
    meter: FileIoMeter | null,
  ) {
    this.#path = path;
    this.#meter = meter;
    this.#handle = handle;
    this.#inode = inode;
    this.#size = size - paddingBytes;
    this.#paddingEnd = size;
  }

  get size(): number {
    return this.#size;
  }

  async append(data: DataToAppend, hint?: CacheHint): Promise<void> {
    let buffers = toBufferList(data);
    let byteLength = 0;
    for (const { length } of buffers) byteLength += length;
    const end = this.#size + byteLength;
    // Only whole blocks beyond the end of the file are written directly, so a direct write never touches synced bytes.
    const directStart =
      Math.ceil(Math.max(this.#size, this.#paddingEnd) / DIRECT_BLOCK_BYTES) * DIRECT_BLOCK_BYTES;
    const startMs = performance.now();
    try {
      let direct: DirectWriter | null = null;
      if (hint === "rarelyRead" && end - directStart >= MIN_DIRECT_WRITE_BYTES) {
        if (this.#directWriter === undefined)
          this.#directWriter = await DirectWriter.open(this.#path, this.#inode);
        direct = this.#directWriter;
      }
      // The kernel may write only a part, for example when the disk is nearly full.
      while (this.#size < end) {
        const first = buffers[0] as Uint8Array;
        const offset = this.#size;
        const left = end - offset;
        if (direct?.wasRefused) direct = null;
        let count: number;
        if (direct !== null && offset < directStart)
          count = writeSync(this.#handle.fd, first, 0, Math.min(first.length, directStart - offset), offset);
        else if (direct !== null && offset % DIRECT_BLOCK_BYTES === 0 && left >= DIRECT_BLOCK_BYTES) {
          count = await direct.write(buffers, left, offset);
          this.directBytes += count;
        } else if (left <= MAX_BLOCKING_WRITE_BYTES)
          count = writeSync(this.#handle.fd, first, 0, first.length, offset);
        else count = (await this.#handle.writev(buffers.slice(0, MAX_WRITE_BUFFERS), offset)).bytesWritten;
        this.#size += count;
        if (this.#size < end) buffers = skipBytes(buffers, count);
      }
      this.#meter?.recordAppend(byteLength, performance.now() - startMs);
    } catch (error) {
      throw asRaftKvError(`cannot write ${this.#path}`, error);
    }
  }

  async pad(byteLength: number): Promise<void> {
    if (zeroBuffer.length < byteLength) zeroBuffer = Buffer.alloc(byteLength);
    this.#paddingEnd = Math.max(this.#paddingEnd, this.#size + byteLength);
    try {
      writeSync(this.#handle.fd, zeroBuffer, 0, byteLength, this.#size);
    } catch (cause) {
      const error = asRaftKvError(`cannot write ${this.#path}`, cause);
      if (error.code !== "diskFull") throw error;
    }
  }

  overwrite(data: Uint8Array): void {
    try {
      this.#size = Math.max(this.#size, writeSync(this.#handle.fd, data, 0, data.length, 0));
    } catch (error) {
      throw asRaftKvError(`cannot write ${this.#path}`, error);
    }
  }

  async sync(): Promise<void> {
    while (this.#pendingSync !== null) await this.#pendingSync;
    const startMs = performance.now();
    // A synchronous fdatasync is quicker, but a hanging disk would then freeze the whole process.
    const error = await (this.#pendingSync = datasync(this.#handle.fd));
    this.#pendingSync = null;
    if (error !== null) throw ioError(`cannot sync ${this.#path}`, error);
    flushDriveCache(this.#handle, this.#path);
    const endMs = performance.now();
    this.#meter?.recordSync(endMs - startMs);
    if (endMs - this.#lastUnlinkCheckAtMs < UNLINK_CHECK_INTERVAL_MS) return;
    if (deviceAndInodeOf(this.#path) !== this.#inode) {
      throw new VanishedFileError(this.#path);
    }
    this.#lastUnlinkCheckAtMs = endMs;
  }

  recoverContentIfUnlinked(): Promise<Uint8Array | null> {
    return withErrorContext(`cannot read ${this.#path}`, async () =>
      (await this.#handle.stat()).nlink === 0 ? this.#handle.readFile() : null,
    );
  }

  async truncate(size: number): Promise<void> {
    await withErrorContext(`cannot cut ${this.#path}`, () => this.#handle.truncate(size));
    this.#size = size;
    this.#paddingEnd = size;
  }

  async close(): Promise<void> {
    // Wait for a pending sync, which could otherwise hit another file that reuses the descriptor.
    while (this.#pendingSync !== null) await this.#pendingSync;
    const closeBoth = (): Promise<unknown> =>
      Promise.all([this.#handle.close(), this.#directWriter?.close()]);
    await withErrorContext(`cannot close ${this.#path}`, closeBoth, ioError);
  }
}

/** Calls fdatasync, and resolves to its error or null. Allocates fewer promises than `FileHandle.datasync`. */
function datasync(fd: number): Promise<unknown> {
  return new Promise((resolve) => {
    if (fd < 0) resolve(new Error("EBADF: the file is closed"));
    else fdatasync(fd, (error) => resolve(error ?? null));
  });
}

class OsReadableFile implements ReadableFile {
  readonly size: number;
  readonly #path: string;
  readonly #handle: FileHandle;

  constructor(path: string, handle: FileHandle, size: number) {
    this.#path = path;
    this.#handle = handle;
    this.size = size;
  }

  async read(offset: number, maxBytes: number): Promise<Uint8Array> {
    return withErrorContext(`cannot read ${this.#path}`, async () => {
      const bytes = Buffer.allocUnsafe(maxBytes);
      // Loop, because the kernel may return a short read before the end of the file.
      for (let filled = 0; filled < maxBytes;) {
        const { bytesRead } = await this.#handle.read(bytes, filled, maxBytes - filled, offset + filled);
        if (bytesRead === 0) return bytes.subarray(0, filled);
        filled += bytesRead;
      }
      return bytes;
    });
  }

  readInto(target: Uint8Array, at: number, maxBytes: number, offset: number): number {
    if (this.#handle.fd < 0) throw new AssertionError(`${this.#path} is read after it was closed`);
    return readFullySync(this.#path, this.#handle, target, at, maxBytes, offset);
  }

  async close(): Promise<void> {
    await withErrorContext(`cannot close ${this.#path}`, () => this.#handle.close(), ioError);
  }
}

class ReopenableReadableFile implements ReadableFile {
  readonly size: number;
  readonly pageCache: OsPageCache;
  readonly #file: ReopenableFile;

  constructor(file: ReopenableFile, size: number) {
    this.#file = file;
    this.pageCache = new OsPageCache(file);
    this.size = size;
  }

  /** Reads through a new descriptor, because `descriptorPool` may close that of `#file` during an asynchronous read. */
  async read(offset: number, maxBytes: number): Promise<Uint8Array> {
    const { path } = this.#file;
    const file = new OsReadableFile(
      path,
      await withErrorContext(`cannot open ${path}`, () => open(path, READ_FLAGS)),
      this.size,
    );
    return file.read(offset, maxBytes).finally(() => file.close());
  }

  readInto(target: Uint8Array, at: number, maxBytes: number, offset: number): number {
    return readFullySync(this.#file.path, this.#file, target, at, maxBytes, offset);
  }

  close(): Promise<void> {
    return withErrorContext(`cannot close ${this.#file.path}`, async () => this.#file.close(), ioError);
  }
}

/** Returns the buffers without their first `byteLength` bytes. */
function skipBytes(buffers: readonly Uint8Array[], byteLength: number): readonly Uint8Array[] {
  let skipped = byteLength;
  for (const [at, bytes] of buffers.entries()) {
    if (skipped < bytes.length) return [bytes.subarray(skipped), ...buffers.slice(at + 1)];
    skipped -= bytes.length;
  }
  return [];
}

/** Reads until it has `maxBytes` or the file ends. Returns the number of bytes read. */
function readFullySync(
  path: string,
  file: { readonly fd: number },
  target: Uint8Array,
  at: number,
  maxBytes: number,
  offset: number,
): number {
  try {
    let filled = 0;
    for (let count = -1; count !== 0 && filled < maxBytes; filled += count) {
      count = readSync(file.fd, target, at + filled, maxBytes - filled, offset + filled);
    }
    return filled;
  } catch (error) {
    // Only a failed system call becomes RaftKvError "io", which callers treat as damage. Any other error is a bug.
    if ((error as NodeJS.ErrnoException).syscall === undefined) throw error;
    throw ioError(`cannot read ${path}`, error);
  }
}

/** Opens a regular file. It checks the file type itself, because Linux lets a directory be opened for reading. */
async function openFile(
  path: string,
  flags: "r" | "a",
): Promise<{ readonly handle: FileHandle; readonly size: number; readonly inode: string }> {
  const handle = await open(path, flags === "r" ? READ_FLAGS : WRITE_FLAGS);
  try {
    const stats = await handle.stat();
    if (stats.isDirectory()) throw new Error("EISDIR: it is a directory");
    if (flags === "r" && !stats.isFile()) throw new Error("it is no regular file");
    return { handle, size: stats.size, inode: `${stats.dev}:${stats.ino}` };
  } catch (error) {
    await handle.close();
    throw error;
  }
}

async function syncPath(path: string, what: string): Promise<void> {
  const handle = await withErrorContext(what, () => open(path, "r"));
  try {
    await withErrorContext(what, () => handle.sync(), ioError);
    flushDriveCache(handle, path);
  } finally {
    await handle.close();
  }
}

/**
 * Completes a sync on macOS, where fsync leaves the data in the drive's cache, and a power loss would lose it. Unlike Node.js,
 * Bun does not use F_FULLFSYNC by itself. This call blocks the event loop.
 */
function flushDriveCache(handle: FileHandle, path: string): void {
  if (MACOS_LIBC?.fcntl(handle.fd, F_FULLFSYNC) !== -1) return;
  throw new RaftKvError(
    "io",
    `cannot sync ${path}: F_FULLFSYNC failed, or the file system does not support it`,
  );
}

/** Implements FileSystem.uniqueFileIdOf. */
function deviceAndInodeOf(path: string): string | null {
  const stats = statIfExists(path);
  return stats === undefined ? null : `${stats.dev}:${stats.ino}`;
}

function statIfExists(path: string): Stats | undefined {
  try {
    return statSync(path, { throwIfNoEntry: false });
  } catch (error) {
    throw ioError(`cannot look at ${path}`, error);
  }
}

/** Creates the SQLite database if necessary and locks it. Returns null if it is locked already. */
function tryLockWithSqlite(path: string): Database | null {
  let database: Database | null = null;
  try {
    database = new Database(path);
    // The database serves only as a file lock, so SQLite needs no journal file. Fail at once if the lock is taken.
    database.run("PRAGMA busy_timeout = 0");
    database.run("PRAGMA journal_mode = MEMORY");
    database.run("BEGIN EXCLUSIVE");
    return database;
  } catch (error) {
    database?.close();
    if (error instanceof SQLiteError && error.code === "SQLITE_BUSY") return null;
    throw ioError(`cannot lock ${path}`, error);
  }
}

/** Returns the result of `run`. If `run` fails, converts the error with `asError`, and prefixes its message with `what`. */
async function withErrorContext<T>(what: string, run: () => Promise<T>, asError = asRaftKvError): Promise<T> {
  try {
    return await run();
  } catch (error) {
    throw asError(what, error);
  }
}

/** Returns the result of `run`; null if it fails with one of the `expected` errno names. */
async function nullOnErrno<T>(
  expected: readonly string[],
  what: string,
  run: () => Promise<T>,
): Promise<T | null> {
  try {
    return await run();
  } catch (error) {
    if (expected.includes(errnoOf(error))) return null;
    throw asRaftKvError(what, error);
  }
}

/**
 * Converts a system error to "diskFull" or "io". Never use it for a failed fsync: callers retry after "diskFull", and
 * retrying an fsync is unsafe.
 */
function asRaftKvError(what: string, error: unknown): RaftKvError {
  return EXHAUSTION_ERRNOS.has(errnoOf(error))
    ? new RaftKvError("diskFull", `${what}: ${describeError(error)}`, { cause: error })
    : ioError(what, error);
}

function ioError(what: string, error: unknown): RaftKvError {
  return new RaftKvError("io", `${what}: ${describeError(error)}`, { cause: error });
}

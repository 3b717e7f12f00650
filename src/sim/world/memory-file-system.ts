/**
 * An in-memory disk, and the FileSystem through which a process uses it. Each process gets its own mount. After a
 * crash, the old mount refuses every call, and a new mount shows the data that survived.
 *
 * The operations of a mount are numbered from 0, so a test can inject a fault at each one in turn. A `FileFaultChooser` may
 * fail an operation, cause a short write, or kill the process.
 *
 * The disk can fill up. Truncating or removing a file frees its space at once. A write that does not fit is written in
 * part and then fails. Creating a file uses no space, but fails on a full disk. If a full disk is copy-on-write, even truncating a file fails.
 */
import { assert } from "../../base/assert.ts";
import { RaftKvError } from "../../base/errors.ts";
import {
  toBufferList,
  VanishedFileError,
  type AppendableFile,
  type FileSystem,
  type FileLock,
  type ReadableFile,
  type FileMetadata,
} from "../../engine/storage/fs/file-system.ts";
import { SECTOR_BYTES } from "../../engine/storage/log/log-file.ts";
import {
  MemoryDirectory,
  MemoryFile,
  type SurvivesCrash,
  type MemoryFileOrDirectory,
} from "./memory-disk.ts";

/** One call of the file system. For a rename, `path` is the old name. */
export interface FileOperation {
  readonly sequenceNumber: number;
  readonly name: keyof FileSystem | `append.${keyof AppendableFile}` | `read.${keyof ReadableFile}`;
  readonly path: string;
  /** The destination path of a rename. */
  readonly renameDestination?: string;
}

type FileOperationFault =
  /** Refuses the call, with an error such as "ENOSPC: …". */
  | { readonly kind: "refuse"; readonly message: string }
  /** Writes only the first `bytes` of an append, then refuses it. */
  | { readonly kind: "short"; readonly bytes: number; readonly message: string }
  /** Kills the process just before the call takes effect, or just after. */
  | { readonly kind: "die"; readonly when: "before" | "after" };

/** Returns the fault to inject into an operation, or null to let the operation succeed. */
export type FileFaultChooser = (operation: FileOperation) => FileOperationFault | null;

/** The disk of one machine. It survives crashes. */
export class MemoryDisk {
  readonly #root: MemoryDirectory;
  readonly #mounts = new Set<MemoryFileSystem>();
  /** Maps the path of each locked file to the file system of the process that holds the lock. */
  readonly #locks = new Map<string, MemoryFileSystem>();
  /** The disk's size. It can be changed at any time, even to less than `usedBytes`. */
  capacityBytes = Number.POSITIVE_INFINITY;
  isCopyOnWrite = false;
  /** The number of power losses so far. */
  bootCount = 0;
  /** Whether overwriting existing bytes, such as the log's preallocated padding, fails on a full disk. */
  overwritesNeedSpace = false;
  /** Called when an operation is refused because the disk is full. */
  onFull: () => void = () => {};

  constructor(root = new MemoryDirectory()) {
    this.#root = root;
  }

  get usedBytes(): number {
    return this.#root.usedBytes;
  }

  /** Returns the file system of a new process. */
  mount(plan: FileFaultChooser = () => null): MemoryFileSystem {
    const mount = new MemoryFileSystem(this.#root, this.#locks, plan, this);
    this.#mounts.add(mount);
    return mount;
  }

  /** Kills one process. Its writes stay in the page cache, and its locks are released. */
  killProcess(mount: MemoryFileSystem): void {
    mount.markProcessDead();
    this.#mounts.delete(mount);
    for (const [path, holder] of this.#locks) if (holder === mount) this.#locks.delete(path);
  }

  killAllProcesses(): void {
    for (const mount of this.#mounts) this.killProcess(mount);
  }

  /** Simulates a power loss, which kills every process. An unsynced change survives only if `keep` returns true for it. */
  crash(keep: SurvivesCrash = () => false): void {
    this.killAllProcesses();
    this.#root.crash("", keep);
    this.bootCount += 1;
  }

  /** Returns whether any file selected by `isNeeded` has unsynced changes. */
  hasUnsyncedFileMatching(isNeeded: (name: string) => boolean): boolean {
    return this.#root.hasUnsyncedFileMatching(isNeeded);
  }

  /** Returns a copy of this disk that contains only the synced data. */
  copyDurableState(): MemoryDisk {
    const copy = new MemoryDisk(this.#root.copyDurableState());
    copy.bootCount = this.bootCount + 1;
    return copy;
  }

  get freeBytes(): number {
    if (this.capacityBytes === Number.POSITIVE_INFINITY) return this.capacityBytes;
    return Math.max(0, this.capacityBytes - this.usedBytes);
  }
}

/** The files of a MemoryDisk as one process sees them. */
export class MemoryFileSystem implements FileSystem {
  readonly #root: MemoryDirectory;
  readonly #locks: Map<string, MemoryFileSystem>;
  readonly #chooseFault: FileFaultChooser;
  readonly #disk: MemoryDisk;
  readonly #pathComponentCache = new Map<string, readonly string[]>();
  #isProcessAlive = true;
  #operationCount = 0;

  constructor(
    root: MemoryDirectory,
    locks: Map<string, MemoryFileSystem>,
    plan: FileFaultChooser,
    disk: MemoryDisk,
  ) {
    this.#root = root;
    this.#locks = locks;
    this.#chooseFault = plan;
    this.#disk = disk;
  }

  get operationCount(): number {
    return this.#operationCount;
  }

  /** Refuses every call from now on. */
  markProcessDead(): void {
    this.#isProcessAlive = false;
  }

  bootId(): string {
    return String(this.#disk.bootCount);
  }

  exists(path: string): boolean {
    return this.#find(path)?.kind === "file";
  }

  metadataOf(path: string): FileMetadata | null {
    return this.#find(path)?.metadata ?? null;
  }

  uniqueFileIdOf(path: string): string | null {
    return this.#find(path)?.inode.toString() ?? null;
  }

  async readFile(path: string): Promise<Uint8Array | null> {
    return this.#runOperation("readFile", path, () => {
      const node = this.#find(path);
      return node === null ? null : requireFile(path, node).read();
    });
  }

  async writeFile(path: string, data: Uint8Array): Promise<void> {
    this.#runOperation("writeFile", path, () => {
      const file = this.#getOrCreateFile(path);
      file.truncate(0);
      this.#append(path, file, data);
    });
  }

  async syncFile(path: string): Promise<void> {
    this.#runOperation("syncFile", path, () => requireFile(path, this.#find(path)).sync());
  }

  async rename(from: string, to: string): Promise<void> {
    const move = (): void => {
      const source = this.#parentOf(from);
      const target = this.#parentOf(to);
      const node = this.#find(from);
      const file = node?.kind === "directory" ? node : requireFile(from, node);
      if (target.directory.get(target.name) === null) this.#throwIfDiskFull(to);
      target.directory.set(target.name, file);
      source.directory.remove(source.name);
    };
    this.#runOperation("rename", from, move, undefined, { renameDestination: to });
  }

  async link(from: string, to: string): Promise<void> {
    this.#runOperation("link", from, () => {
      const { directory, name } = this.#parentOf(to);
      assert(directory.get(name) === null, `${to} is unused`);
      this.#throwIfDiskFull(to);
      directory.set(name, requireFile(from, this.#find(from)));
    });
  }

  async removeFile(path: string): Promise<void> {
    this.#runOperation("removeFile", path, () => {
      if (this.#find(path) === null) return;
      requireFile(path, this.#find(path));
      const { directory, name } = this.#parentOf(path);
      directory.remove(name);
    });
  }

  async removeDirectory(path: string): Promise<void> {
    this.#runOperation("removeDirectory", path, () => {
      const node = this.#find(path);
      if (node === null || requireDirectory(path, node).names().length > 0) return;
      const { directory, name } = this.#parentOf(path);
      directory.remove(name);
    });
  }

  async makeDirectory(path: string): Promise<void> {
    this.#runOperation("makeDirectory", path, () => {
      let directory = this.#root;
      for (const name of this.#splitPath(path)) {
        const next = directory.get(name);
        if (next === null) this.#throwIfDiskFull(path);
        const child = requireDirectory(path, next ?? new MemoryDirectory());
        directory.set(name, child);
        directory = child;
      }
    });
  }

  async listDirectory(path: string): Promise<readonly string[] | null> {
    return this.#runOperation("listDirectory", path, () => {
      const node = this.#find(path);
      return node === null ? null : requireDirectory(path, node).names();
    });
  }

  async syncDirectory(path: string): Promise<void> {
    this.#runOperation("syncDirectory", path, () => requireDirectory(path, this.#find(path)).sync());
  }

  async openRead(path: string): Promise<ReadableFile | null> {
    const file = this.#runOperation("openRead", path, () => {
      const node = this.#find(path);
      return node === null ? null : requireFile(path, node);
    });
    if (file === null) return null;
    let open = true;
    const run = <T>(name: keyof ReadableFile, effect: () => T): T => {
      assert(open, `${path} is open`);
      return this.#runOperation(`read.${name}`, path, effect);
    };
    return {
      size: file.size,
      read: async (offset, maxBytes) => run("read", () => file.read(offset, maxBytes)),
      readInto(target, at, maxBytes, offset) {
        assert(open, `${path} is open`);
        return file.readInto(target, at, maxBytes, offset);
      },
      close: async () => run("close", () => void (open = false)),
    };
  }

  async openAppend(path: string, oldPaddingBytes = 0): Promise<AppendableFile> {
    const file = this.#runOperation("openAppend", path, () => this.#getOrCreateFile(path));
    // Track the append offset separately from the file size, as os-file-system.ts does. If an injected fault truncates
    // the file, the writer does not notice, and continues at its old offset.
    let end = file.size - oldPaddingBytes;
    const paddingBytes = (): number => {
      if (file.size < end) file.append(new Uint8Array(end - file.size));
      return file.size - end;
    };
    const write = (bytes: Uint8Array): void => {
      const overwritten = Math.min(paddingBytes(), bytes.length);
      if (overwritten > 0 && this.#disk.overwritesNeedSpace) this.#throwIfDiskFull(path);
      file.overwrite(end, bytes.subarray(0, overwritten));
      try {
        this.#append(path, file, bytes.subarray(overwritten));
      } finally {
        end = Math.min(file.size, end + bytes.length);
      }
    };
    const pad = (byteLength: number): void => {
      const wanted = byteLength - paddingBytes();
      const { freeBytes } = this.#disk;
      // If the disk has no room for all the padding, pad only up to the last sector boundary that fits. A real disk
      // also allocates only whole blocks.
      const landed = wanted <= freeBytes ? wanted : freeBytes - ((file.size + freeBytes) % SECTOR_BYTES);
      file.append(new Uint8Array(Math.max(0, landed)));
    };
    let open = true;
    const run = (name: keyof AppendableFile, effect: () => void, short?: (bytes: number) => void) => {
      assert(open, `${path} is open`);
      this.#runOperation(`append.${name}`, path, effect, short);
    };
    return {
      get size() {
        return end;
      },
      async append(data) {
        const bytes = data instanceof Uint8Array ? data : Buffer.concat(toBufferList(data));
        run(
          "append",
          () => write(bytes),
          (landed) => write(bytes.subarray(0, landed)),
        );
      },
      async pad(byteLength) {
        try {
          run("pad", () => pad(byteLength), pad);
        } catch (error) {
          if (!(error instanceof RaftKvError) || error.code !== "diskFull") throw error;
        }
      },
      overwrite: (data) =>
        run("overwrite", () => {
          if (this.#disk.overwritesNeedSpace) this.#throwIfDiskFull(path);
          file.overwrite(0, data.subarray(0, file.size));
          this.#append(path, file, data.subarray(file.size));
          end = Math.max(end, data.length);
        }),
      sync: async () =>
        run("sync", () => {
          file.sync();
          if (this.#find(path) !== file) throw new VanishedFileError(path);
        }),
      truncate: async (size) =>
        run("truncate", () => {
          if (this.#disk.isCopyOnWrite) this.#throwIfDiskFull(path);
          file.truncate(size);
          end = size;
        }),
      close: async () => run("close", () => (open = false)),
    };
  }

  async lock(path: string): Promise<FileLock | null> {
    return this.#runOperation("lock", path, () => {
      this.#getOrCreateFile(path);
      if (this.#locks.has(path)) return null;
      this.#locks.set(path, this);
      return {
        release: async () => {
          // If this process has died, another one may hold the lock now.
          if (this.#locks.get(path) === this) this.#locks.delete(path);
        },
      };
    });
  }

  #runOperation<T>(
    name: FileOperation["name"],
    path: string,
    effect: () => T,
    short?: (bytes: number) => void,
    more?: Pick<FileOperation, "renameDestination">,
  ): T {
    if (!this.#isProcessAlive) throw ioError(path, "the process has died");
    const fault = this.#chooseFault({ sequenceNumber: this.#operationCount++, name, path, ...more });
    if (fault === null) return effect();
    if (fault.kind === "refuse") throw injectedError(name, path, fault.message);
    if (fault.kind === "short") {
      assert(short !== undefined, "only an append can be cut short");
      short(fault.bytes);
      throw injectedError(name, path, fault.message);
    }
    this.#isProcessAlive = false;
    if (fault.when === "after") effect();
    throw ioError(path, "the process dies here");
  }

  /** Returns the file or directory at `path`, ignoring the last `levelsUp` path components. Returns null if it does not exist. */
  #find(path: string, levelsUp = 0): MemoryFileOrDirectory | null {
    const parts = this.#splitPath(path);
    let node: MemoryFileOrDirectory | null = this.#root;
    for (let at = 0; node !== null && at < parts.length - levelsUp; at += 1) {
      node = requireDirectory(path, node).get(parts[at] ?? "");
    }
    return node;
  }

  #parentOf(path: string): { readonly directory: MemoryDirectory; readonly name: string } {
    const name = this.#splitPath(path).at(-1) ?? "";
    return { directory: requireDirectory(path, this.#find(path, 1)), name };
  }

  /** Splits a path into components. The result is cached, because a process uses the same few paths repeatedly. */
  #splitPath(path: string): readonly string[] {
    return this.#pathComponentCache.getOrInsertComputed(path, () =>
      path.split("/").filter((part) => part !== "" && part !== "."),
    );
  }

  #getOrCreateFile(path: string): MemoryFile {
    const { directory, name } = this.#parentOf(path);
    const node = directory.get(name);
    if (node === null) this.#throwIfDiskFull(path);
    const file = requireFile(path, node ?? new MemoryFile());
    directory.set(name, file);
    return file;
  }

  #append(path: string, file: MemoryFile, data: Uint8Array): void {
    const landed = Math.min(data.length, this.#disk.freeBytes);
    file.append(landed < data.length ? data.subarray(0, landed) : data);
    if (landed < data.length) throw this.#reportDiskFullAndCreateError(path);
  }

  /** Throws ENOSPC if the disk is completely full. */
  #throwIfDiskFull(path: string): void {
    if (this.#disk.freeBytes < 1) throw this.#reportDiskFullAndCreateError(path);
  }

  #reportDiskFullAndCreateError(path: string): RaftKvError {
    this.#disk.onFull();
    return new RaftKvError("diskFull", `${path}: ENOSPC: no space left on the disk`);
  }
}

function requireFile(path: string, node: MemoryFileOrDirectory | null): MemoryFile {
  if (node?.kind === "file") return node;
  throw ioError(path, node === null ? "ENOENT: no such file" : "EISDIR: it is a directory");
}

function requireDirectory(path: string, node: MemoryFileOrDirectory | null): MemoryDirectory {
  if (node?.kind === "directory") return node;
  throw ioError(path, node === null ? "ENOENT: no such directory" : "ENOTDIR: not a directory");
}

/** Builds the error for an injected fault, with the error code that the production file system would assign to `message`. */
function injectedError(name: FileOperation["name"], path: string, message: string): RaftKvError {
  const isSync = name === "append.sync" || name === "syncFile" || name === "syncDirectory";
  const isFull = message.startsWith("ENOSPC") || message.startsWith("EDQUOT");
  return isFull && !isSync ? new RaftKvError("diskFull", `${path}: ${message}`) : ioError(path, message);
}

function ioError(path: string, message: string): RaftKvError {
  return new RaftKvError("io", `${path}: ${message}`);
}

/**
 * An in-memory disk that can simulate a power loss. Each file and directory has a cached state and a durable state. An
 * fsync makes the cached state durable.
 *
 * A power loss keeps the durable state, and the caller chooses which unsynced changes also survive. It decides
 * separately for each 512-byte sector, each file length and each directory entry.
 *
 * Example: 1024 bytes are appended to a synced file of 512, and only the last sector survives. If the new length
 * survives too, the file has 1536 bytes, with zeros from 512 to 1023. Otherwise it has its old 512 bytes.
 */
import { SECTOR_BYTES } from "../../engine/storage/log/log-file.ts";
import type { FileMetadata } from "../../engine/storage/fs/file-system.ts";

/** One change that was not durable at a power loss. */
type UnsyncedChange =
  /** A directory entry was created, replaced or removed. */
  | { readonly kind: "name"; readonly path: string }
  /** Bytes in a sector of a file changed. */
  | { readonly kind: "sector"; readonly path: string; readonly sector: number }
  /**
   * The length of a file changed. If this change survives a power loss, the file has its full new length, even if some
   * appended sectors are lost. If it does not survive, the file ends where the first appended sector was lost.
   */
  | { readonly kind: "length"; readonly path: string };

/** Decides whether an unsynced change survives a power loss. It is called for the changes in a deterministic order. */
export type SurvivesCrash = (unsynced: UnsyncedChange) => boolean;

export type MemoryFileOrDirectory = MemoryFile | MemoryDirectory;

const NO_BYTES = new Uint8Array(0);

/**
 * The metadata of a new file. Its timestamps are 0 because the disk has no clock. Only simulated file copies set real
 * timestamps.
 */
const DEFAULT_FILE_METADATA: FileMetadata = { id: "", createdAtMs: 0, modifiedAtMs: 0, statusChangedAtMs: 0 };

let nextInode = 1;

export class MemoryFile {
  readonly inode = nextInode++;
  readonly kind = "file";
  metadata: FileMetadata = DEFAULT_FILE_METADATA;
  #pageCacheContents = NO_BYTES;
  #size = 0;
  /**
   * The first `#durableSize` bytes of this array are the synced contents. It may be the same array as
   * `#pageCacheContents`. Sharing is safe for appends, because they write only beyond the synced bytes.
   */
  #durableContents = NO_BYTES;
  #durableSize = 0;
  /** The first byte at which the page cache may differ from the disk. */
  #firstDirtyOffset = 0;

  get size(): number {
    return this.#size;
  }

  /** Returns a copy of up to `maxBytes` bytes from `offset`. It is shorter only at the end of the file. */
  read(offset = 0, maxBytes = this.#size): Uint8Array {
    return this.#pageCacheContents.slice(offset, Math.min(offset + maxBytes, this.#size));
  }

  /** Copies bytes of the file to `target`, and returns their number. */
  readInto(target: Uint8Array, at: number, maxBytes: number, offset: number): number {
    const bytes = this.read(offset, maxBytes);
    target.set(bytes, at);
    return bytes.length;
  }

  append(data: Uint8Array): void {
    this.#pageCacheContents = withCapacity(this.#pageCacheContents, this.#size + data.length);
    this.#pageCacheContents.set(data, this.#size);
    this.#size += data.length;
  }

  /** Overwrites existing bytes, without extending the file. */
  overwrite(offset: number, data: Uint8Array): void {
    if (data.length === 0) return;
    if (this.#pageCacheContents.buffer === this.#durableContents.buffer)
      this.#pageCacheContents = this.#pageCacheContents.slice();
    this.#pageCacheContents.set(data, offset);
    this.#firstDirtyOffset = Math.min(this.#firstDirtyOffset, offset);
  }

  truncate(size: number): void {
    if (size === this.#size) return;
    this.#pageCacheContents = withCapacity(
      this.#pageCacheContents.slice(0, Math.min(size, this.#size)),
      size,
    );
    this.#size = size;
    this.#firstDirtyOffset = Math.min(this.#firstDirtyOffset, size);
  }

  sync(): void {
    this.#durableContents = this.#pageCacheContents;
    this.#durableSize = this.#size;
    this.#firstDirtyOffset = this.#size;
  }

  /** Whether a power loss may lose data. */
  get isDirty(): boolean {
    return this.#firstDirtyOffset < this.#size || this.#size !== this.#durableSize;
  }

  /** Returns a new file with the durable bytes. */
  copyDurableState(): MemoryFile {
    const copy = new MemoryFile();
    copy.metadata = this.metadata;
    // The two files can share this buffer, because `overwrite` makes a copy before it changes any bytes.
    copy.#pageCacheContents = copy.#durableContents = this.#durableContents.subarray(0, this.#durableSize);
    copy.#size = this.#durableSize;
    return copy;
  }

  /**
   * Simulates a power loss for this file. `keep` decides which unsynced changes survive, and receives `path` to
   * identify the file.
   */
  crash(path: string, keep: SurvivesCrash): void {
    if (!this.isDirty) return;
    const bytes = withCapacity(this.#durableContents.slice(0, this.#durableSize), this.#size);
    let unbroken = this.#firstDirtyOffset;
    for (let from = this.#firstDirtyOffset; from < this.#size;) {
      const sector = Math.floor(from / SECTOR_BYTES);
      const to = Math.min((sector + 1) * SECTOR_BYTES, this.#size);
      if (keep({ kind: "sector", path, sector })) {
        bytes.set(this.#pageCacheContents.subarray(from, to), from);
        if (unbroken === from) unbroken = to;
      }
      from = to;
    }
    const sameLength = this.#size === this.#durableSize;
    const size =
      sameLength || keep({ kind: "length", path }) ? this.#size : Math.max(this.#durableSize, unbroken);
    this.#pageCacheContents = bytes.slice(0, size);
    this.#size = size;
    this.sync();
  }
}

export class MemoryDirectory {
  readonly inode = nextInode++;
  readonly kind = "directory";
  metadata: FileMetadata = DEFAULT_FILE_METADATA;
  #currentChildren = new Map<string, MemoryFileOrDirectory>();
  #durableChildren = new Map<string, MemoryFileOrDirectory>();
  /** The names that were set or removed since the last fsync. */
  readonly #unsyncedNames = new Set<string>();

  get(name: string): MemoryFileOrDirectory | null {
    return this.#currentChildren.get(name) ?? null;
  }

  set(name: string, node: MemoryFileOrDirectory): void {
    this.#currentChildren.set(name, node);
    this.#unsyncedNames.add(name);
  }

  remove(name: string): void {
    this.#currentChildren.delete(name);
    this.#unsyncedNames.add(name);
  }

  /** The total size of all files in this directory and below. A file with several names counts once. */
  get usedBytes(): number {
    let bytes = 0;
    for (const file of this.#collectFiles(new Set())) bytes += file.size;
    return bytes;
  }

  #collectFiles(files: Set<MemoryFile>): Set<MemoryFile> {
    for (const node of this.#currentChildren.values()) {
      if (node.kind === "file") files.add(node);
      else node.#collectFiles(files);
    }
    return files;
  }

  /** Returns the names of the directory's entries, sorted. */
  names(): readonly string[] {
    return [...this.#currentChildren.keys()].toSorted();
  }

  sync(): void {
    for (const name of this.#unsyncedNames) {
      const node = this.#currentChildren.get(name);
      if (node === undefined) this.#durableChildren.delete(name);
      else this.#durableChildren.set(name, node);
    }
    this.#unsyncedNames.clear();
  }

  /** Returns whether any file selected by `isNeeded` has unsynced contents or an unsynced directory entry. */
  hasUnsyncedFileMatching(isNeeded: (name: string) => boolean): boolean {
    for (const name of this.#unsyncedNames) {
      const node = this.#currentChildren.get(name);
      if (node !== undefined && node !== this.#durableChildren.get(name) && isNeeded(name)) return true;
    }
    let isDirty = false;
    // Use forEach, which unlike for…of allocates nothing per file. This method runs after every write.
    this.#currentChildren.forEach((node, name) => {
      isDirty ||=
        (node.kind === "file" ? node.isDirty : node.hasUnsyncedFileMatching(isNeeded)) && isNeeded(name);
    });
    return isDirty;
  }

  /** Returns a new directory with everything that is durable in this one. */
  copyDurableState(): MemoryDirectory {
    const copy = new MemoryDirectory();
    copy.metadata = this.metadata;
    for (const [name, node] of this.#durableChildren) copy.set(name, node.copyDurableState());
    return copy;
  }

  /** Simulates a power loss for this directory and everything below it. `keep` decides which unsynced changes survive. */
  crash(path: string, keep: SurvivesCrash): void {
    const names = new Set([...this.#durableChildren.keys(), ...this.#currentChildren.keys()]);
    for (const name of [...names].toSorted()) {
      const cached = this.#currentChildren.get(name);
      if (cached === this.#durableChildren.get(name) || !keep({ kind: "name", path: `${path}/${name}` }))
        continue;
      if (cached === undefined) this.#durableChildren.delete(name);
      else this.#durableChildren.set(name, cached);
    }
    this.#currentChildren = new Map(this.#durableChildren);
    this.#unsyncedNames.clear();
    for (const name of this.names()) this.#durableChildren.get(name)?.crash(`${path}/${name}`, keep);
  }
}

/** Returns `bytes` if it is at least `size` long, or else a larger copy padded with zeros. */
function withCapacity(bytes: Uint8Array<ArrayBuffer>, size: number): Uint8Array<ArrayBuffer> {
  if (bytes.length >= size) return bytes;
  const larger = new Uint8Array(Math.max(size, bytes.length * 2));
  larger.set(bytes);
  return larger;
}

/**
 * The files and directories of a disk in memory that can lose power. Each has two states:
 *
 *   file        bytes in the page cache, durable bytes: equal after an fsync of the file
 *   directory   names in the page cache, durable names: equal after an fsync of the directory
 *
 * A power loss keeps what is durable. The caller chooses what else survives: any subset of the changed 512-byte
 * sectors, the new length or the old one, and each changed name or not.
 *
 * Example: 1024 bytes are appended to a synced file of 512, and only the last sector survives. If the new length
 * survives too, the file has 1536 bytes, with zeros from 512 to 1023. Otherwise it has its old 512 bytes.
 */
import { SECTOR_BYTES } from "../../engine/storage/log/log-file.ts";
import type { FileStamp } from "../../engine/storage/fs/file-system.ts";

/** One change that was not durable at a power loss. */
type UnsyncedChange =
  /** A name was created, replaced or removed. */
  | { readonly kind: "name"; readonly path: string }
  /** Bytes in a sector of a file changed. */
  | { readonly kind: "sector"; readonly path: string; readonly sector: number }
  /** The length of a file changed. If this change is lost, a file that has grown ends before its first lost sector. */
  | { readonly kind: "length"; readonly path: string };

/** Decides whether an unsynced change survives. The changes come in a fixed order. */
export type SurvivesCrash = (unsynced: UnsyncedChange) => boolean;

export type MemoryNode = MemoryFile | MemoryDirectory;

const NO_BYTES = new Uint8Array(0);

/** The default file metadata. The disk has no clock, so only simulated copy tools set other timestamps. */
const FIRST_STAMP: FileStamp = { id: "", createdMs: 0, modifiedMs: 0, changedMs: 0 };

let nextInode = 1;

export class MemoryFile {
  readonly inode = nextInode++;
  readonly kind = "file";
  stamp: FileStamp = FIRST_STAMP;
  #cached = NO_BYTES;
  #size = 0;
  /** The first `#durableSize` bytes are on disk. Appends leave them unchanged, so the array may be shared with `#cached`. */
  #durable = NO_BYTES;
  #durableSize = 0;
  /** The first byte at which the page cache may differ from the disk. */
  #dirtyFrom = 0;

  get size(): number {
    return this.#size;
  }

  /** Returns a copy of up to `maxBytes` bytes from `offset`. It is shorter only at the end of the file. */
  read(offset = 0, maxBytes = this.#size): Uint8Array {
    return this.#cached.slice(offset, Math.min(offset + maxBytes, this.#size));
  }

  append(data: Uint8Array): void {
    this.#cached = withCapacity(this.#cached, this.#size + data.length);
    this.#cached.set(data, this.#size);
    this.#size += data.length;
  }

  /** Overwrites existing bytes, without extending the file. */
  overwrite(offset: number, data: Uint8Array): void {
    if (data.length === 0) return;
    if (this.#cached.buffer === this.#durable.buffer) this.#cached = this.#cached.slice();
    this.#cached.set(data, offset);
    this.#dirtyFrom = Math.min(this.#dirtyFrom, offset);
  }

  truncate(size: number): void {
    if (size === this.#size) return;
    this.#cached = withCapacity(this.#cached.slice(0, Math.min(size, this.#size)), size);
    this.#size = size;
    this.#dirtyFrom = Math.min(this.#dirtyFrom, size);
  }

  sync(): void {
    this.#durable = this.#cached;
    this.#durableSize = this.#size;
    this.#dirtyFrom = this.#size;
  }

  /** Whether a power loss may lose data. */
  get isDirty(): boolean {
    return this.#dirtyFrom < this.#size || this.#size !== this.#durableSize;
  }

  /** Returns a new file with the durable bytes. */
  durableCopy(): MemoryFile {
    const copy = new MemoryFile();
    copy.stamp = this.stamp;
    // The two files can share these bytes, because `overwrite` copies them first.
    copy.#cached = copy.#durable = this.#durable.subarray(0, this.#durableSize);
    copy.#size = this.#durableSize;
    return copy;
  }

  /**
   * Simulates a power loss for this file. `keep` decides which unsynced changes survive, and receives `path` to
   * identify the file.
   */
  crash(path: string, keep: SurvivesCrash): void {
    if (!this.isDirty) return;
    const bytes = withCapacity(this.#durable.slice(0, this.#durableSize), this.#size);
    let unbroken = this.#dirtyFrom;
    for (let from = this.#dirtyFrom; from < this.#size;) {
      const sector = Math.floor(from / SECTOR_BYTES);
      const to = Math.min((sector + 1) * SECTOR_BYTES, this.#size);
      if (keep({ kind: "sector", path, sector })) {
        bytes.set(this.#cached.subarray(from, to), from);
        if (unbroken === from) unbroken = to;
      }
      from = to;
    }
    const sameLength = this.#size === this.#durableSize;
    const size =
      sameLength || keep({ kind: "length", path }) ? this.#size : Math.max(this.#durableSize, unbroken);
    this.#cached = bytes.slice(0, size);
    this.#size = size;
    this.sync();
  }
}

export class MemoryDirectory {
  readonly inode = nextInode++;
  readonly kind = "directory";
  stamp: FileStamp = FIRST_STAMP;
  #cached = new Map<string, MemoryNode>();
  #durable = new Map<string, MemoryNode>();
  /** The names that were set or removed since the last fsync. */
  readonly #changed = new Set<string>();

  get(name: string): MemoryNode | null {
    return this.#cached.get(name) ?? null;
  }

  set(name: string, node: MemoryNode): void {
    this.#cached.set(name, node);
    this.#changed.add(name);
  }

  remove(name: string): void {
    this.#cached.delete(name);
    this.#changed.add(name);
  }

  /** The total size of all files in this directory and below. */
  get usedBytes(): number {
    let bytes = 0;
    for (const node of this.#cached.values()) bytes += node.kind === "file" ? node.size : node.usedBytes;
    return bytes;
  }

  /** The names, sorted. */
  names(): readonly string[] {
    return [...this.#cached.keys()].toSorted();
  }

  sync(): void {
    for (const name of this.#changed) {
      const node = this.#cached.get(name);
      if (node === undefined) this.#durable.delete(name);
      else this.#durable.set(name, node);
    }
    this.#changed.clear();
  }

  /** Returns whether a power loss may lose a needed file or a part of it. */
  isDirty(isNeeded: (name: string) => boolean): boolean {
    for (const name of this.#changed) {
      const node = this.#cached.get(name);
      if (node !== undefined && node !== this.#durable.get(name) && isNeeded(name)) return true;
    }
    let isDirty = false;
    // Use forEach, which unlike for…of allocates nothing per file. This method runs after every write.
    this.#cached.forEach((node, name) => {
      isDirty ||= (node.kind === "file" ? node.isDirty : node.isDirty(isNeeded)) && isNeeded(name);
    });
    return isDirty;
  }

  /** Returns a new directory with everything that is durable in this one. */
  durableCopy(): MemoryDirectory {
    const copy = new MemoryDirectory();
    copy.stamp = this.stamp;
    for (const [name, node] of this.#durable) copy.set(name, node.durableCopy());
    return copy;
  }

  /** Simulates a power loss for this directory and everything below it. `keep` decides which unsynced changes survive. */
  crash(path: string, keep: SurvivesCrash): void {
    const names = new Set([...this.#durable.keys(), ...this.#cached.keys()]);
    for (const name of [...names].toSorted()) {
      const cached = this.#cached.get(name);
      if (cached === this.#durable.get(name) || !keep({ kind: "name", path: `${path}/${name}` })) continue;
      if (cached === undefined) this.#durable.delete(name);
      else this.#durable.set(name, cached);
    }
    this.#cached = new Map(this.#durable);
    this.#changed.clear();
    for (const name of this.names()) this.#durable.get(name)?.crash(`${path}/${name}`, keep);
  }
}

/** Returns the bytes in an array of at least `size`, filled up with zeros. */
function withCapacity(bytes: Uint8Array<ArrayBuffer>, size: number): Uint8Array<ArrayBuffer> {
  if (bytes.length >= size) return bytes;
  const larger = new Uint8Array(Math.max(size, bytes.length * 2));
  larger.set(bytes);
  return larger;
}

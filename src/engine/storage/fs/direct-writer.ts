/** Writes whole blocks past the page cache, with O_DIRECT. "Direct writes" in ../README.md explains the design. */
import { ptr } from "bun:ffi";
import { constants, write } from "node:fs";
import { open, statfs, type FileHandle } from "node:fs/promises";

import { errnoOf } from "../../../base/errors.ts";
import { loadLibc } from "../../../base/process/libc.ts";

/** The file offset, the length and the memory address of a direct write are multiples of this size. */
export const DIRECT_BLOCK_BYTES = 4096;
const HUGE_PAGE_BYTES = 2 * 1024 * 1024;
const MAX_WRITE_BYTES = HUGE_PAGE_BYTES / 2;
const MADV_HUGEPAGE = 14;

/**
 * The `statfs` types of ext4, XFS and overlayfs. Other file systems accept O_DIRECT too, but NFS then waits for the
 * server's disk, Btrfs stops compressing, and ZFS and tmpfs still use their cache.
 */
const FILE_SYSTEM_TYPES: ReadonlySet<number> = new Set([0xef53, 0x58465342, 0x794c7630]);

/** Aligned buffers that no write is using. A member needs two: one for the log, and one for values. */
const spareBuffers: Buffer[] = [];

export class DirectWriter {
  readonly #handle: FileHandle;
  #wasRefused = false;

  private constructor(handle: FileHandle) {
    this.#handle = handle;
  }

  /**
   * Opens a second descriptor of the file whose device and inode are `inode`. Resolves to null if direct writes are
   * unavailable for any reason, or if `path` now leads to another file.
   */
  static async open(path: string, inode: string): Promise<DirectWriter | null> {
    if (process.platform !== "linux") return null;
    let handle: FileHandle | null = null;
    try {
      const { type, bsize } = await statfs(path);
      if (!FILE_SYSTEM_TYPES.has(type) || bsize > DIRECT_BLOCK_BYTES) return null;
      handle = await open(path, constants.O_RDWR | constants.O_DIRECT);
      const { dev, ino } = await handle.stat();
      if (`${dev}:${ino}` === inode) return new DirectWriter(handle);
    } catch {
      // The caller writes through the page cache instead, which reports any real fault of the file.
    }
    await handle?.close();
    return null;
  }

  /** Whether the kernel has refused a write, for example because the device needs a larger alignment. */
  get wasRefused(): boolean {
    return this.#wasRefused;
  }

  /**
   * Writes whole blocks from the start of `buffers`, which hold `byteLength` bytes, at the aligned `offset`. Resolves to
   * the number of bytes written, which is 0 after a refusal. Rejects with the system call's error.
   */
  write(buffers: readonly Uint8Array[], byteLength: number, offset: number): Promise<number> {
    const length = Math.min(MAX_WRITE_BYTES, byteLength - (byteLength % DIRECT_BLOCK_BYTES));
    if (spareBuffers.length === 0) addSpareBuffers();
    const aligned = spareBuffers.pop() as Buffer;
    let filled = 0;
    for (const bytes of buffers) {
      const part = bytes.subarray(0, length - filled);
      aligned.set(part, filled);
      filled += part.length;
      if (filled === length) break;
    }
    return new Promise((resolve, reject) => {
      write(this.#handle.fd, aligned, 0, length, offset, (error, count) => {
        spareBuffers.push(aligned);
        if (!error) return resolve(count);
        if (errnoOf(error) !== "EINVAL") return reject(error);
        this.#wasRefused = true;
        resolve(0);
      });
    });
  }

  close(): Promise<void> {
    return this.#handle.close();
  }
}

/**
 * Adds two buffers that share one huge page. The disk then gets a write as one contiguous range instead of 256 pages,
 * which takes a virtual disk a third less time.
 */
function addSpareBuffers(): void {
  const bytes = Buffer.allocUnsafeSlow(2 * HUGE_PAGE_BYTES);
  const start = HUGE_PAGE_BYTES - (Number(ptr(bytes)) % HUGE_PAGE_BYTES);
  const page = bytes.subarray(start, start + HUGE_PAGE_BYTES);
  // Without this call, the pages are small, which works too.
  loadLibc("hugePages")?.madvise(page, page.length, MADV_HUGEPAGE);
  spareBuffers.push(page.subarray(0, MAX_WRITE_BYTES), page.subarray(MAX_WRITE_BYTES));
}

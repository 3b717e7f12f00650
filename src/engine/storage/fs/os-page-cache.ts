/** Linux's page cache, for reads that must not wait for the disk. Bun does not offer these system calls. */
import { ptr, read as memory, type Pointer } from "bun:ffi";
import { closeSync, constants, openSync, read } from "node:fs";

import { loadLibc } from "../../../base/process/libc.ts";
import type { PageCache } from "./file-system.ts";
import type { ReopenableFile } from "./reopened-file.ts";

const RWF_NOWAIT = 8;
const POSIX_FADV_WILLNEED = 3;
const EAGAIN = 11;
const EOPNOTSUPP = 95;

/** `load` reads into this buffer only to fill the page cache. */
const DISCARD_BUFFER_BYTES = 256 * 1024;

interface SystemCalls {
  /** Reads only cached bytes. Returns their count, or the negated errno. */
  readCached(fd: number, target: Uint8Array, at: number, length: number, offset: number): number;
  adviseWillNeed(fd: number, offset: number, length: number): void;
}

/** Undefined until the first use; null if the system lacks them, and all reads block. */
let systemCalls: SystemCalls | null | undefined;
let discardBuffer: Buffer | undefined;

export class OsPageCache implements PageCache {
  readonly #file: ReopenableFile;
  /** Some file systems, such as tmpfs, refuse RWF_NOWAIT. */
  #isSupported = true;

  constructor(file: ReopenableFile) {
    this.#file = file;
  }

  tryRead(target: Uint8Array, at: number, length: number, offset: number): "read" | "cold" | "unknown" {
    if (systemCalls === undefined) systemCalls = loadSystemCalls();
    // The kernel gets a raw address, so nothing else checks these bounds.
    const isInTarget = at >= 0 && length > 0 && at + length <= target.length;
    if (systemCalls === null || !this.#isSupported || !isInTarget) return "unknown";
    const count = systemCalls.readCached(this.#descriptor(), target, at, length, offset);
    if (count === length) return "read";
    if (count === -EOPNOTSUPP) this.#isSupported = false;
    return count >= 0 || count === -EAGAIN ? "cold" : "unknown";
  }

  startLoading(offset: number, length: number): void {
    const fd = this.#file.fdIfOpen;
    // A length of 0 would mean the rest of the file.
    if (fd !== null && length > 0) systemCalls?.adviseWillNeed(fd, offset, length);
  }

  /** Reads through a new descriptor, because that of `#file` may be closed meanwhile. */
  async load(offset: number, length: number): Promise<void> {
    let fd: number;
    try {
      fd = openSync(this.#file.path, constants.O_RDONLY | constants.O_NONBLOCK);
    } catch {
      return;
    }
    for (let [done, count] = [0, -1]; done < length && count !== 0; done += count)
      count = await readAndDiscard(fd, offset + done, length - done);
    closeSync(fd);
  }

  /** Returns -1 if the file cannot be opened. The blocking read then reports why. */
  #descriptor(): number {
    try {
      return this.#file.fd;
    } catch {
      return -1;
    }
  }
}

/** Resolves to the number of bytes read, or to 0 after an error. */
function readAndDiscard(fd: number, offset: number, maxBytes: number): Promise<number> {
  const buffer = (discardBuffer ??= Buffer.allocUnsafeSlow(DISCARD_BUFFER_BYTES));
  return new Promise((resolve) => {
    read(fd, buffer, 0, Math.min(maxBytes, buffer.length), offset, (error, count) =>
      resolve(error ? 0 : count),
    );
  });
}

function loadSystemCalls(): SystemCalls | null {
  const libc = loadLibc("pageCache");
  if (libc === null) return null;
  const errno = libc["__errno_location"]() as Pointer;
  /** A `struct iovec`: the address and the length, as little-endian 64-bit numbers. */
  const vector = new Uint32Array(new ArrayBuffer(16));
  const vectorAddress = ptr(vector);
  return {
    readCached(fd, target, at, length, offset) {
      const address = Number(ptr(target)) + at;
      vector[0] = address >>> 0;
      vector[1] = Math.floor(address / 2 ** 32);
      vector[2] = length;
      const count = libc.preadv2(fd, vectorAddress, 1, offset, RWF_NOWAIT);
      return count >= 0 ? count : -memory.i32(errno, 0);
    },
    adviseWillNeed: (fd, offset, length) => void libc.posix_fadvise(fd, offset, length, POSIX_FADV_WILLNEED),
  };
}

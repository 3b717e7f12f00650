/** A simulated disk with slow reads, behind a page cache that holds only what was loaded last. */
import type { PageCache, ReadableFile } from "../../../engine/storage/fs/file-system.ts";
import type { SimProcess } from "../process.ts";

const CACHED_RANGES_PER_FILE = 32;

export class SlowReads {
  /** How long a read takes that the page cache cannot serve. At 0, all reads are free. */
  latencyUs = 0;
  /** Whether a process can find out what is cached, as on Linux. Otherwise all its slow reads block it. */
  revealsCache = true;
  blockingReadCount = 0;
  loadCount = 0;
  maxConcurrentLoads = 0;
  #concurrentLoads = 0;

  /** Returns a view of `file` for the process `clock`. */
  wrap(file: ReadableFile, clock: SimProcess): ReadableFile {
    const cached: { readonly offset: number; readonly end: number }[] = [];
    const isCached = (offset: number, length: number): boolean =>
      cached.some((range) => range.offset <= offset && offset + length <= range.end);
    const pageCache: PageCache = {
      tryRead: (_target, _at, length, offset) =>
        this.latencyUs > 0 && this.revealsCache && !isCached(offset, length) ? "cold" : "unknown",
      load: async (offset, length) => {
        this.loadCount += 1;
        this.maxConcurrentLoads = Math.max(this.maxConcurrentLoads, ++this.#concurrentLoads);
        await new Promise<void>((resolve) => clock.scheduleIoCallback(this.latencyUs, resolve));
        this.#concurrentLoads -= 1;
        if (cached.push({ offset, end: offset + length }) > CACHED_RANGES_PER_FILE) cached.shift();
      },
      startLoading: () => {},
    };
    return {
      ...file,
      pageCache,
      readInto: (target, at, maxBytes, offset) => {
        if (this.latencyUs > 0 && !isCached(offset, maxBytes)) {
          this.blockingReadCount += 1;
          clock.block(this.latencyUs);
        }
        return file.readInto(target, at, maxBytes, offset);
      },
    };
  }
}

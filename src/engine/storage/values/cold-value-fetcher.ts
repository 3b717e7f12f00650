/**
 * Detects a member's cold values, and loads them into the page cache (kv/cold-values.ts). One fetch runs
 * at a time, because the thread pool may have only two threads, and the log's syncs need one.
 */
import { declarePendingWork } from "../../../base/process/pending-work.ts";
import { ColdValueError, mayBlockOn } from "../../kv/cold-values.ts";
import type { BackingFileReader } from "../../kv/store/spool.ts";
import type { PageCache } from "../fs/file-system.ts";
import { backingFileReaderOf, type OpenFileWithOffset } from "./segment-reading.ts";

/** Only this much of a value is fetched ahead, so that a sync does not queue behind megabytes of reads. */
const MAX_BYTES_AHEAD_PER_VALUE = 128 * 1024;

interface Fetch {
  readonly pageCache: PageCache;
  readonly offset: number;
  readonly length: number;
  readonly readers: { readonly isWanted: () => boolean; readonly fetchAhead: () => void }[];
  readonly done: PromiseWithResolvers<void>;
}

export class ColdValueFetcher {
  /** The running fetch and the queued ones, oldest first, by file and range. Many watches may need the same value. */
  readonly #fetches = new Map<string, Fetch>();

  constructor() {
    declarePendingWork("fetches of cold values", () => this.#fetches.size);
  }

  /** Returns a reader of the file that throws ColdValueError where it must not block. */
  readerOf(values: OpenFileWithOffset): BackingFileReader {
    const blocking = backingFileReaderOf(values);
    const { pageCache } = values.file;
    if (pageCache === undefined) return blocking;
    return {
      readInto: (target, at, length, offset) => {
        const outcome = mayBlockOn(values, offset, length)
          ? "unknown"
          : pageCache.tryRead(target, at, length, values.startOffset + offset);
        if (outcome === "cold") throw this.#coldValueError(values, pageCache, offset, length);
        if (outcome === "unknown") blocking.readInto(target, at, length, offset);
      },
      fetchAhead: (offset, length) =>
        pageCache.startLoading(values.startOffset + offset, Math.min(length, MAX_BYTES_AHEAD_PER_VALUE)),
      throwCorruption: (offset) => blocking.throwCorruption(offset),
    };
  }

  #coldValueError(
    file: OpenFileWithOffset,
    pageCache: PageCache,
    offset: number,
    length: number,
  ): ColdValueError {
    return new ColdValueError({ file, offset, length }, (isWanted, fetchAhead, onFetched) => {
      const isIdle = this.#fetches.size === 0;
      const { readers, done } = this.#fetches.getOrInsert(`${offset} ${length} ${file.path}`, {
        pageCache,
        offset: file.startOffset + offset,
        length,
        readers: [],
        done: Promise.withResolvers(),
      });
      readers.push({ isWanted, fetchAhead });
      if (isIdle) void this.#runFetches();
      void done.promise.then(onFetched);
    });
  }

  async #runFetches(): Promise<void> {
    for (const [name, { pageCache, offset, length, readers, done }] of this.#fetches) {
      // Clients that time out and retry would otherwise lengthen the queue faster than a slow disk shortens it.
      const reader = readers.find(({ isWanted }) => isWanted());
      if (reader !== undefined) {
        const loading = pageCache.load(offset, length);
        reader.fetchAhead();
        await loading;
      }
      this.#fetches.delete(name);
      done.resolve();
    }
  }
}

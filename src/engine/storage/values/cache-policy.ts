import type { BackingFileReader } from "../../kv/store/spool.ts";
import type { KeyValueSegment } from "../../kv/store/value-segment.ts";
import type { CacheHint } from "../fs/file-system.ts";

/** After a start, and after each read from a values file, this many bytes of new values go into the page cache. */
export const CACHED_BYTES_AFTER_READ = 16 * 1024 * 1024;
/** Smaller values always go into the page cache, because reading many of them would take a disk request for each. */
const MIN_UNCACHED_VALUE_BYTES = 32 * 1024;

/**
 * Decides whether new values go into the page cache. Reading a value from the disk may block the member's thread, so values
 * bypass the cache only if they are large, and only while nothing reads values.
 */
export class ValueCachePolicy {
  #bytesSinceRead = 0;

  /** Returns a reader that reports its reads to this policy. */
  observe(reader: BackingFileReader): BackingFileReader {
    return {
      readInto: (target, at, length, offset) => {
        this.#bytesSinceRead = 0;
        reader.readInto(target, at, length, offset);
      },
      fetchAhead: (offset, length) => reader.fetchAhead?.(offset, length),
      throwCorruption: (offset) => reader.throwCorruption(offset),
    };
  }

  /** Counts an append of `buffers` to the segment's values file, and returns its hint. */
  recordAppend({ values, recordCount }: KeyValueSegment, buffers: readonly Uint8Array[]): CacheHint {
    const isUnread = this.#bytesSinceRead >= CACHED_BYTES_AFTER_READ;
    for (const { length } of buffers) this.#bytesSinceRead += length;
    return isUnread && values.size >= recordCount * MIN_UNCACHED_VALUE_BYTES ? "rarelyRead" : "mayBeRead";
  }
}

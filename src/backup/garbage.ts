/**
 * Keeps the garbage of a command small while data flows through it. The runtime rarely runs a full collection on a small heap, so
 * pages and chunks that are no longer used would take 100 MB and more.
 *
 * Commands cannot use the servers' garbage collector settings for this. Those need a second start of the process, which closes inherited
 * descriptors, such as that of `raftkv import <(zcat data.jsonl.gz)`.
 */

const MIN_INTERVAL_BYTES = 2 * 1024 * 1024;
/** Garbage is collected once per this fraction of the resident memory, because each collection takes longer with a large heap. */
const MEMORY_SHARE = 1 / 32;

let bytesUntilCollection = MIN_INTERVAL_BYTES;

/** Counts bytes that a command has read or written and does not keep, and collects the garbage when enough have passed. */
export function countGarbage(bytes: number): void {
  bytesUntilCollection -= bytes;
  if (bytesUntilCollection > 0) return;
  Bun.gc(true);
  bytesUntilCollection = Math.max(MIN_INTERVAL_BYTES, MEMORY_SHARE * process.memoryUsage.rss());
}

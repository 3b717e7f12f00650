/**
 * Keeps the garbage of a command small while data flows through it. The runtime rarely runs a full collection on a small heap, so
 * pages and chunks that are no longer used would take 100 MB and more.
 *
 * Commands cannot use the servers' garbage collector settings for this. Those need a second start of the process, which closes inherited
 * descriptors, such as that of `raftkv import <(zcat data.jsonl.gz)`.
 */

const MIN_BYTES_BETWEEN_GCS = 2 * 1024 * 1024;
/** Garbage is collected once per this fraction of the resident memory, because each collection takes longer with a large heap. */
const GC_THRESHOLD_RSS_FRACTION = 1 / 32;

let bytesUntilCollection = MIN_BYTES_BETWEEN_GCS;

/** Counts bytes that a command has read or written and does not keep, and collects the garbage when enough have passed. */
export function countGarbage(bytes: number): void {
  bytesUntilCollection -= bytes;
  if (bytesUntilCollection > 0) return;
  Bun.gc(true);
  bytesUntilCollection = Math.max(
    MIN_BYTES_BETWEEN_GCS,
    GC_THRESHOLD_RSS_FRACTION * process.memoryUsage.rss(),
  );
}

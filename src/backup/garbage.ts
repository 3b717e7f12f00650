/**
 * Forces garbage collections while a command streams data. The runtime rarely runs a full collection on a small heap,
 * so dead buffers would otherwise take 100 MB or more.
 *
 * Servers tune the garbage collector instead, but that requires restarting the process. A restart would close a
 * command's inherited descriptors, such as the pipe in `raftkv import <(zcat data.jsonl.gz)`.
 */

const MIN_BYTES_BETWEEN_GCS = 2 * 1024 * 1024;
/**
 * The amount of garbage that triggers a collection, as a fraction of resident memory. A larger heap takes longer to
 * collect, so it is collected less often.
 */
const MAX_GARBAGE_FRACTION_OF_RSS = 1 / 32;

let bytesUntilNextGc = MIN_BYTES_BETWEEN_GCS;

/**
 * Records that a command has read or written `bytes` bytes that it no longer needs. Forces a garbage collection once
 * the total reaches a threshold.
 */
export function collectGarbageIfDue(bytes: number): void {
  bytesUntilNextGc -= bytes;
  if (bytesUntilNextGc > 0) return;
  Bun.gc(true);
  bytesUntilNextGc = Math.max(MIN_BYTES_BETWEEN_GCS, MAX_GARBAGE_FRACTION_OF_RSS * process.memoryUsage.rss());
}

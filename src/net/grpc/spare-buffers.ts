/**
 * A pool of request buffers. A request lives until its write is committed, so its buffer survives minor garbage
 * collections. Without the pool, a leader that receives large values needs twice as many full collections.
 */
import { ProcessLocal } from "../../base/process/process-local.ts";
import { memoryShares } from "../../base/process/memory-shares.ts";

/** Smaller buffers are not pooled, because JavaScriptCore allocates them quickly. */
const MIN_POOLED_BUFFER_BYTES = 1024;
/** The pool is emptied this long after it receives its first buffer, so that idle servers and unused sizes hold no memory. */
const POOL_CLEAR_DELAY_MS = 1000;

const spareBuffers = new ProcessLocal(() => ({
  /** The pooled buffers, keyed by log2 of their size. */
  buffersBySizeClass: new Map<number, Buffer[]>(),
  pooledBytes: 0,
  maxBytes: memoryShares.get().cacheBytes,
}));

/** Returns a buffer of at least `byteLength` bytes, and less than twice as many. */
export function borrowBuffer(byteLength: number): Buffer {
  if (byteLength < MIN_POOLED_BUFFER_BYTES) return Buffer.allocUnsafe(byteLength);
  const bits = sizeClassOf(byteLength);
  const pool = spareBuffers.get();
  const bytes = pool.buffersBySizeClass.get(bits)?.pop();
  if (bytes === undefined) return Buffer.allocUnsafeSlow(2 ** bits);
  pool.pooledBytes -= bytes.length;
  return bytes;
}

/** Returns a buffer from `borrowBuffer` to the pool. Neither the buffer nor any view of it may be used afterwards. */
export function returnBufferToPool(bytes: Buffer): void {
  if (bytes.length < MIN_POOLED_BUFFER_BYTES) return;
  const pool = spareBuffers.get();
  if (pool.pooledBytes + bytes.length > pool.maxBytes) return;
  if (pool.buffersBySizeClass.size === 0) setTimeout(clearPool, POOL_CLEAR_DELAY_MS).unref();
  pool.buffersBySizeClass.getOrInsert(sizeClassOf(bytes.length), []).push(bytes);
  pool.pooledBytes += bytes.length;
}

function sizeClassOf(byteLength: number): number {
  return 32 - Math.clz32(byteLength - 1);
}

function clearPool(): void {
  const pool = spareBuffers.get();
  pool.buffersBySizeClass.clear();
  pool.pooledBytes = 0;
}

/**
 * A pool of buffers for requests and for chunks of answers. A request lives until its write is committed, so its buffer
 * survives minor garbage collections. Without the pool, a leader that receives large values needs twice as many full
 * collections.
 *
 * A borrowed buffer has one owner, which returns it only when no view of it will be read again. An owner that cannot be
 * sure, as after a cancellation, leaves the buffer to the garbage collector.
 */
import { ProcessLocal } from "../../base/process/process-local.ts";
import { memoryShares } from "../../base/process/memory-shares.ts";

/** Smaller buffers are not pooled, because JavaScriptCore allocates them quickly. */
const MIN_POOLED_BUFFER_BYTES = 1024;
/** The pool is emptied this long after it receives its first buffer, so that idle servers and unused sizes hold no memory. */
const POOL_CLEAR_DELAY_MS = 1000;

/** For a smaller buffer, `freeBuffer` would cost more than the garbage collector does. */
const MIN_FREED_BUFFER_BYTES = 16 * 1024;

const buffersByChunk = new WeakMap<object, Buffer>();

const POISON_BYTE = 0xdb;

let isPoisoning = false;

/** Makes the pool overwrite each returned buffer, so that tests and the simulator notice a use after the return. */
export function poisonReturnedBuffers(): void {
  isPoisoning = true;
}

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
  if (isPoisoning) bytes.fill(POISON_BYTE);
  const pool = spareBuffers.get();
  if (pool.pooledBytes + bytes.length > pool.maxBytes) return;
  if (pool.buffersBySizeClass.size === 0) setTimeout(clearPool, POOL_CLEAR_DELAY_MS).unref();
  pool.buffersBySizeClass.getOrInsert(sizeClassOf(bytes.length), []).push(bytes);
  pool.pooledBytes += bytes.length;
}

/**
 * Returns the first `byteLength` bytes of a borrowed buffer as a chunk of a `ChunkedMessage`, which must be sent only
 * once. The buffer now belongs to the connection, which returns it after it has copied the chunk into frames.
 */
export function handOverAsChunk(bytes: Buffer, byteLength: number): Buffer {
  const chunk = bytes.subarray(0, byteLength);
  buffersByChunk.set(chunk, bytes);
  return chunk;
}

/** Returns the buffer of a sent chunk to the pool, if the chunk came from `handOverAsChunk`. */
export function returnBufferOfChunk(chunk: object): void {
  const bytes = buffersByChunk.get(chunk);
  if (bytes === undefined) return;
  buffersByChunk.delete(chunk);
  returnBufferToPool(bytes);
}

/**
 * Frees a buffer that the runtime has allocated, without waiting for the garbage collector. The next allocation then
 * gets memory that is still mapped and in the CPU's cache. Neither the buffer nor any view of it may be used afterwards.
 */
export function freeBuffer(bytes: Buffer): void {
  if (isPoisoning) bytes.fill(POISON_BYTE);
  // A buffer that is only a part of its allocation shares it with others.
  if (bytes.length >= MIN_FREED_BUFFER_BYTES && bytes.length === bytes.buffer.byteLength)
    (bytes.buffer as ArrayBuffer).transfer(0);
}

function sizeClassOf(byteLength: number): number {
  return 32 - Math.clz32(byteLength - 1);
}

function clearPool(): void {
  const pool = spareBuffers.get();
  pool.buffersBySizeClass.clear();
  pool.pooledBytes = 0;
}

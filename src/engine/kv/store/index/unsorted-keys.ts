/**
 * Collects the keys of a checkpoint in a hash table, and sorts them once at the end. That causes far fewer cache misses
 * than an index search per record. The sort blocks the event loop, so it is used only before a member starts serving.
 */
import type { KeyRef, KeyTable } from "../key-table.ts";
import { unusedResultOfCpuPrefetch, type VersionId } from "../version-table.ts";
import type { KeyIndex } from "./key-index.ts";
import { ALGORITHM_THRESHOLDS } from "../tuning.ts";

/** A temporary id of a key. Ids start at 1, in order of first appearance. */
export type KeyId = number;

const HASH_TABLE_SLOTS_PER_RECORD = 1.5;

export class KeyIndexBuilder {
  /**
   * `keyRefsByKeyId` and `latestVersionIds` are both indexed by KeyId. A key's latest version is NO_VERSION until the caller
   * sets it.
   */
  readonly keyRefsByKeyId: Uint32Array;
  readonly latestVersionIds: Uint32Array;
  readonly #keys: KeyTable;
  readonly #hashSeed: number;
  /** An open-addressing table. A slot is 0 if empty, or has a KeyId in its low bits and a hash tag in its high bits. */
  readonly #hashTableSlots: Int32Array;
  readonly #keyIdMask: number;
  #keyCount = 0;

  /**
   * `records` is an upper bound on the number of keys. `seed` varies the hash, so that clients cannot choose keys that
   * collide.
   */
  constructor(keys: KeyTable, records: number, seed: number) {
    this.keyRefsByKeyId = new Uint32Array(records + 1);
    this.latestVersionIds = new Uint32Array(records + 1);
    this.#keys = keys;
    this.#hashSeed = seed | 0;
    this.#hashTableSlots = new Int32Array(Math.ceil(HASH_TABLE_SLOTS_PER_RECORD * records) + 1);
    this.#keyIdMask = -1 >>> Math.clz32(records | 1);
  }

  /** Returns the hash of the key in `bytes[start..end)`. */
  hashOf(bytes: Buffer, start: number, end: number): number {
    let hash = this.#hashSeed;
    let at = start;
    for (; at + 2 <= end; at += 2) hash = Math.imul(hash ^ bytes.readUInt16LE(at), 0x3779b1e9);
    if (at < end) hash = Math.imul(hash ^ (bytes[at] as number), 0x01000193);
    return Math.imul(hash ^ (hash >>> 15), 0x2c1b3c6d);
  }

  /** Prefetches the slots of these hashes. A tight loop lets the CPU overlap the cache misses. */
  prefetchHashTableSlots(hashes: readonly number[]): void {
    let fetched = 0;
    for (const hash of hashes) fetched ^= this.#hashTableSlots[this.#slotOf(hash)] as number;
    unusedResultOfCpuPrefetch[0] = fetched;
  }

  /**
   * Returns the id of the key in `bytes[start..end)`, whose hash is `hash`. An unknown key is added to the KeyTable and
   * gets the next id.
   */
  internKey(bytes: Buffer, start: number, end: number, hash: number): KeyId {
    const slots = this.#hashTableSlots;
    const mask = this.#keyIdMask;
    const tag = Math.imul(hash, 0x297a2d39) & ~mask;
    let slot = this.#slotOf(hash);
    for (; slots[slot] !== 0; slot = slot + 1 === slots.length ? 0 : slot + 1) {
      const found = slots[slot] as number;
      if ((found & ~mask) === tag && this.#keyEquals(found & mask, bytes, start, end)) return found & mask;
    }
    const number = ++this.#keyCount;
    slots[slot] = tag | number;
    this.keyRefsByKeyId[number] = this.#keys.addKeyFromBuffer(bytes, start, end - start);
    return number;
  }

  /** Sorts the collected keys, and loads them into an empty index. */
  sortInto(index: KeyIndex): void {
    const pairs = this.#sortKeyIds();
    for (let at = 0; at < pairs.length; at += 2) {
      const number = pairs[at] as KeyId;
      pairs[at] = this.keyRefsByKeyId[number] as KeyRef;
      pairs[at + 1] = this.latestVersionIds[number] as VersionId;
    }
    index.bulkLoad(pairs);
  }

  #slotOf(hash: number): number {
    return (((hash >>> 1) / 2 ** 31) * this.#hashTableSlots.length) | 0;
  }

  #keyEquals(number: KeyId, bytes: Buffer, start: number, end: number): boolean {
    const ref = this.keyRefsByKeyId[number] as KeyRef;
    if (this.#keys.lengthOf(ref) !== end - start) return false;
    const stored = this.#keys.bufferOf(ref);
    const shift = this.#keys.keyOffsetInBuffer(ref) - start;
    for (let at = start; at < end; at++) if (bytes[at] !== stored[at + shift]) return false;
    return true;
  }

  /**
   * Sorts the KeyIds by key, and returns them in the even elements of an array. Keys are sorted by the first 4 bytes
   * after their common prefix. Each group of ties is then sorted again in the same way.
   */
  #sortKeyIds(): Uint32Array {
    const count = this.#keyCount;
    // Use the native 64-bit sort. An element's high half holds the key's first 4 bytes after the common prefix, and its
    // low half holds the KeyId.
    const pairs = new BigUint64Array(count);
    const halves = new Uint32Array(pairs.buffer);
    for (let at = 0; at < count; at++) halves[2 * at] = at + 1;
    const runs = count < 2 ? [] : [{ first: 0, end: count, depth: 0, isCached: false }];
    for (let run = runs.pop(); run !== undefined; run = runs.pop()) {
      const { end } = run;
      const isCached = end - run.first <= ALGORITHM_THRESHOLDS.cachedKeys;
      if (isCached && !run.isCached) this.#prefetchKeys(halves, run.first, end);
      const depth = this.#commonPrefixLength(halves, run.first, end, run.depth);
      this.#loadFourBytesOfEachKey(halves, run.first, end, depth);
      pairs.subarray(run.first, end).sort();
      for (let first = run.first, at = first + 1; at <= end; at++) {
        if (at < end && halves[2 * at + 1] === halves[2 * first + 1]) continue;
        if (at - first > 1) runs.push({ first, end: at, depth: depth + 4, isCached });
        first = at;
      }
    }
    return halves;
  }

  /**
   * Prefetches the keys at sort positions `first` to `end` into the CPU cache. `halves` holds a KeyId and a sort value
   * for each position (see `#sortKeyIds`). The sort values are overwritten.
   */
  #prefetchKeys(halves: Uint32Array, first: number, end: number): void {
    let fetched = 0;
    for (let at = first; at < end; at++)
      halves[2 * at + 1] = this.keyRefsByKeyId[halves[2 * at] as KeyId] as KeyRef;
    for (let at = first; at < end; at++)
      fetched ^= this.#keys.readToWarmCpuCache(halves[2 * at + 1] as KeyRef);
    unusedResultOfCpuPrefetch[0] = fetched;
  }

  /**
   * Returns the length of the common prefix of the keys at sort positions `first` to `end`. The first `known` bytes are
   * not compared, so the result is at least `known`. The keys must agree in those bytes, where a byte past the end of a
   * key counts as zero.
   */
  #commonPrefixLength(halves: Uint32Array, first: number, end: number, known: number): number {
    const keys = this.#keys;
    const one = this.keyRefsByKeyId[halves[2 * first] as KeyId] as KeyRef;
    const [bytes, start] = [keys.bufferOf(one), keys.keyOffsetInBuffer(one)];
    let shared = keys.lengthOf(one);
    for (let at = first + 1; at < end && shared > known; at++) {
      const ref = this.keyRefsByKeyId[halves[2 * at] as KeyId] as KeyRef;
      const other = keys.bufferOf(ref);
      const otherStart = keys.keyOffsetInBuffer(ref);
      const most = Math.min(shared, keys.lengthOf(ref));
      shared = known;
      while (
        shared + 4 <= most &&
        bytes.readInt32LE(start + shared) === other.readInt32LE(otherStart + shared)
      )
        shared += 4;
      while (shared < most && bytes[start + shared] === other[otherStart + shared]) shared++;
    }
    return Math.max(shared, known);
  }

  /**
   * Sets each key's 32-bit sort value to its 4 bytes at offset `depth`. A byte past the end of a key counts as zero.
   *
   * The keys already agree in their first `depth` bytes. So if no key is longer than `depth`, they differ only in
   * trailing zeros, like "a" and "a\0". In that case, each key's length becomes its sort value.
   */
  #loadFourBytesOfEachKey(halves: Uint32Array, first: number, end: number, depth: number): void {
    const keys = this.#keys;
    let longest = 0;
    for (let at = first; at < end; at++) {
      const ref = this.keyRefsByKeyId[halves[2 * at] as KeyId] as KeyRef;
      const bytes = keys.bufferOf(ref);
      const start = keys.keyOffsetInBuffer(ref);
      const length = keys.lengthOf(ref);
      let word = 0;
      if (depth + 4 <= length) word = bytes.readInt32BE(start + depth);
      else
        for (let n = depth; n < length; n++) word |= (bytes[start + n] as number) << (24 - 8 * (n - depth));
      halves[2 * at + 1] = word;
      if (length > longest) longest = length;
    }
    if (longest > depth) return;
    for (let at = first; at < end; at++)
      halves[2 * at + 1] = keys.lengthOf(this.keyRefsByKeyId[halves[2 * at] as KeyId] as KeyRef);
  }
}

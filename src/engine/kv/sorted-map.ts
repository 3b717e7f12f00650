import type { ByteString } from "../../base/byte-string.ts";

/** Adding a key moves those after it in its block, so larger blocks make that slower. */
const MAX_BLOCK = 512;

/** Several hints for each key, so that few keys share one. All hints together take at most 1 MiB. */
const HINTS_PER_BLOCK = 2048;
const MAX_HINTS = 256 * 1024;

interface Block<V> {
  readonly keys: ByteString[];
  readonly values: V[];
}

/**
 * A map whose keys are in order, in blocks. There is no hash table beside it: a `Map` is one object, which stops the process
 * whenever it doubles, and which the garbage collector reads as a whole after each change.
 */
export class SortedMap<V> {
  /** The block and the place in it where the last search has ended. */
  #block: Block<V> = { keys: [], values: [] };
  #place = 0;
  /** No block is empty, except perhaps the first one. */
  readonly #blocks = [this.#block];
  /** Where each block but the last one ends: its keys are lower, and those of the next block are not. */
  readonly #ends: ByteString[] = [];
  /**
   * Where keys were found, by their hash: block × MAX_BLOCK + place. A hint may be wrong. Without hints, the search among 10,000
   * keys took 12 % of the time of a read.
   */
  #hints = new Uint32Array(1);

  get(key: ByteString): V | undefined {
    return this.#find(key) ? this.#block.values[this.#place] : undefined;
  }

  set(key: ByteString, value: V): void {
    const exists = this.#find(key);
    const { keys, values } = this.#block;
    if (exists) {
      values[this.#place] = value;
      return;
    }
    keys.splice(this.#place, 0, key);
    values.splice(this.#place, 0, value);
    if (keys.length > MAX_BLOCK) this.#split(this.#blockOf(key));
  }

  delete(key: ByteString): void {
    if (!this.#find(key)) return;
    const { keys, values } = this.#block;
    keys.splice(this.#place, 1);
    values.splice(this.#place, 1);
    if (keys.length > 0 || this.#block === this.#blocks[0]) return;
    const at = this.#blockOf(key);
    this.#blocks.splice(at, 1);
    this.#ends.splice(at - 1, 1);
  }

  /**
   * Yields the keys from `start` on, without `end`; null: to the last one. The map may change meanwhile: each key that stays
   * in it is yielded once, and others perhaps.
   */
  *keys(start: ByteString, end: ByteString | null): Generator<ByteString, void, undefined> {
    for (let next: ByteString | undefined = start; next !== undefined;) {
      this.#find(next);
      const keys = this.#block.keys.slice(this.#place);
      next = this.#ends[this.#blockOf(next)];
      for (const key of keys) {
        if (end !== null && key >= end) return;
        yield key;
      }
    }
  }

  /** Moves to where the key is, or would be. Returns whether it exists. */
  #find(key: ByteString): boolean {
    // A write reads its key first, and ranges and snapshots read one key after the other. These need no search.
    if (this.#block.keys[this.#place] === key || this.#block.keys[++this.#place] === key) return true;
    const slot = hashOf(key) & (this.#hints.length - 1);
    const hint = this.#hints[slot] ?? 0;
    this.#block = this.#blocks[Math.floor(hint / MAX_BLOCK)] ?? this.#block;
    this.#place = hint % MAX_BLOCK;
    if (this.#block.keys[this.#place] === key) return true;

    const at = this.#blockOf(key);
    this.#block = this.#blocks[at] ?? this.#block;
    this.#place = countUpTo(this.#block.keys, key);
    if (this.#place === 0 || this.#block.keys[this.#place - 1] !== key) return false;
    this.#place -= 1;
    this.#hints[slot] = at * MAX_BLOCK + this.#place;
    return true;
  }

  /** Divides the block of the last search, which has the number `at`. */
  #split(at: number): void {
    const { keys, values } = this.#block;
    const upper = { keys: keys.splice(MAX_BLOCK / 2), values: values.splice(MAX_BLOCK / 2) };
    // An array keeps its memory when it gets shorter.
    this.#block = { keys: keys.slice(), values: values.slice() };
    this.#blocks.splice(at, 1, this.#block, upper);
    this.#ends.splice(at, 0, upper.keys[0] ?? "");
    const hints = Math.min(MAX_HINTS, HINTS_PER_BLOCK * 2 ** Math.ceil(Math.log2(this.#blocks.length)));
    if (hints > this.#hints.length) this.#hints = new Uint32Array(hints);
  }

  #blockOf(key: ByteString): number {
    return countUpTo(this.#ends, key);
  }
}

/** Returns the FNV-1a hash of the last 32 bytes, in which keys with a common prefix differ. */
function hashOf(key: ByteString): number {
  let hash = 0x811c9dc5 | 0;
  for (let at = Math.max(0, key.length - 32); at < key.length; at++) {
    hash = Math.imul(hash ^ key.charCodeAt(at), 0x01000193);
  }
  return hash;
}

/** Returns how many of the sorted keys are not higher than `key`. */
function countUpTo(keys: readonly ByteString[], key: ByteString): number {
  let [low, high] = [0, keys.length];
  // Keys often come in order, those of a snapshot always.
  if (high === 0 || (keys[high - 1] ?? "") <= key) return high;
  while (low < high) {
    const middle = (low + high) >>> 1;
    if ((keys[middle] ?? "") <= key) low = middle + 1;
    else high = middle;
  }
  return low;
}

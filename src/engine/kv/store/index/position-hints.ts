import type { ByteString } from "../../../../base/byte-string.ts";
import { ALGORITHM_THRESHOLDS } from "../tuning.ts";

const MIN_SLOTS = 256;
/** Caps the hint table at 512 KiB. */
const MAX_SLOTS = 65_536;

/**
 * Caches the index position of recently found keys, which saves a binary search. A hint may be stale or belong to
 * another key, so the caller must verify it.
 */
export class KeyPositionCache {
  /** Pairs of a key hash and an index position. */
  #hashTableSlots = new Int32Array(2 * MIN_SLOTS);

  /** Grows the table if it is too small for `keys` keys. Growing drops all hints. */
  growForKeyCount(keys: number): void {
    const slots = this.#hashTableSlots.length / 2;
    if (slots < Math.min(2 * keys, MAX_SLOTS)) this.#hashTableSlots = new Int32Array(4 * slots);
  }

  /** Returns the cached index position for a key's hash, or -1 if there is none. */
  get(hash: number): number {
    const at = hash & (this.#hashTableSlots.length - 2);
    return this.#hashTableSlots[at] === hash ? (this.#hashTableSlots[at + 1] as number) : -1;
  }

  set(hash: number, place: number): void {
    const at = hash & (this.#hashTableSlots.length - 2);
    this.#hashTableSlots[at] = hash;
    this.#hashTableSlots[at + 1] = place;
  }
}

/** Hashes the last bytes of a key with FNV-1a, and mixes the high bits of the result into the low ones. */
export function hashKeyForPositionCache(key: ByteString): number {
  let hash = key.length;
  for (let at = Math.max(0, key.length - ALGORITHM_THRESHOLDS.hintHashedBytes); at < key.length; at++)
    hash = Math.imul(hash ^ key.charCodeAt(at), 0x01000193);
  return hash ^ (hash >> 15);
}

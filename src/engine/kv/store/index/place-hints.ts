import type { ByteString } from "../../../../base/byte-string.ts";
import { THRESHOLDS } from "../tuning.ts";

const MIN_SLOTS = 256;
/** They take 512 KiB. */
const MAX_SLOTS = 65_536;

/** Where keys were found last. A hint costs a few reads from memory, and a search dozens. It may be old, or of another key. */
export class PlaceHints {
  /** Pairs of a hash and a place. */
  #slots = new Int32Array(2 * MIN_SLOTS);

  /** Makes room for so many keys. That may drop all hints. */
  fit(keys: number): void {
    const slots = this.#slots.length / 2;
    if (slots < Math.min(2 * keys, MAX_SLOTS)) this.#slots = new Int32Array(4 * slots);
  }

  /** Returns -1 if there is no hint. */
  get(hash: number): number {
    const at = hash & (this.#slots.length - 2);
    return this.#slots[at] === hash ? (this.#slots[at + 1] as number) : -1;
  }

  set(hash: number, place: number): void {
    const at = hash & (this.#slots.length - 2);
    this.#slots[at] = hash;
    this.#slots[at + 1] = place;
  }
}

/** FNV-1a, with its high bits mixed into the low ones. */
export function hashOf(key: ByteString): number {
  let hash = key.length;
  for (let at = Math.max(0, key.length - THRESHOLDS.hintHashedBytes); at < key.length; at++)
    hash = Math.imul(hash ^ key.charCodeAt(at), 0x01000193);
  return hash ^ (hash >> 15);
}

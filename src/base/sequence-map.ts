const INITIAL_SLOTS = 8;
const EMPTY_KEY_SLOTS = Array.from({ length: INITIAL_SLOTS }, () => 0);
const EMPTY_VALUE_SLOTS = Array.from({ length: INITIAL_SLOTS }, () => undefined);

/**
 * A map for nearly consecutive integer keys, such as the ids of in-flight calls. Unlike a Map, it does not retain
 * deleted values until a full garbage collection (see remove.ts).
 *
 * Example: with 8 slots, keys 17 and 18 use slots 1 and 2. Key 25 also maps to slot 1, so it goes to an overflow Map.
 */
export class SequentialIdMap<V> {
  /** A key's low bits select its slot. Colliding keys go to `#collidedEntries`. */
  #keys: number[] = EMPTY_KEY_SLOTS.slice();
  #values: (V | undefined)[] = EMPTY_VALUE_SLOTS.slice();
  #collidedEntries: Map<number, V> | null = null;
  #size = 0;

  get size(): number {
    return this.#size;
  }

  get(key: number): V | undefined {
    const slot = key & (this.#keys.length - 1);
    const value = this.#values[slot];
    return value !== undefined && this.#keys[slot] === key ? value : this.#collidedEntries?.get(key);
  }

  set(key: number, value: V): void {
    this.delete(key);
    if (2 * this.#size >= this.#keys.length) this.#grow();
    this.#size += 1;
    this.#insert(key, value);
  }

  delete(key: number): void {
    const slot = key & (this.#keys.length - 1);
    if (this.#values[slot] !== undefined && this.#keys[slot] === key) this.#values[slot] = undefined;
    else if (this.#collidedEntries?.delete(key) !== true) return;
    else if (this.#collidedEntries.size === 0) this.#collidedEntries = null;
    this.#size -= 1;
  }

  /** Returns a copy of the values in key order, so the caller may modify the map while iterating. */
  values(): readonly V[] {
    return this.#entries()
      .toSorted(([a], [b]) => a - b)
      .map(([, value]) => value);
  }

  #entries(): (readonly [key: number, value: V])[] {
    const entries: (readonly [number, V])[] = [...(this.#collidedEntries ?? [])];
    this.#values.forEach((value, slot) => {
      if (value !== undefined) entries.push([this.#keys[slot] as number, value]);
    });
    return entries;
  }

  #insert(key: number, value: V): void {
    const slot = key & (this.#keys.length - 1);
    if (this.#values[slot] === undefined) {
      this.#keys[slot] = key;
      this.#values[slot] = value;
    } else {
      (this.#collidedEntries ??= new Map()).set(key, value);
    }
  }

  #grow(): void {
    const entries = this.#entries();
    const length = 2 * this.#keys.length;
    this.#keys = Array.from({ length }, () => 0);
    this.#values = Array.from({ length }, () => undefined);
    this.#collidedEntries = null;
    for (const [key, value] of entries) this.#insert(key, value);
  }
}

/** Makes equal values the same object, and numbers them. A few numbers then identify a state, or all that a member sees. */

interface Slot<V> {
  readonly key: readonly number[];
  readonly value: V;
  readonly next: Slot<V> | undefined;
}

/** Compares whole keys, so a collision of hashes hides no state. */
export class TupleMap<V> {
  readonly #slots = new Map<number, Slot<V>>();

  get(key: readonly number[]): V | undefined {
    let slot = this.#slots.get(hashOf(key));
    while (slot !== undefined && !isEqual(slot.key, key)) slot = slot.next;
    return slot?.value;
  }

  /** Returns `value`. */
  add(key: readonly number[], value: V): V {
    const hash = hashOf(key);
    this.#slots.set(hash, { key, value, next: this.#slots.get(hash) });
    return value;
  }

  clear(): void {
    this.#slots.clear();
  }
}

function hashOf(key: readonly number[]): number {
  let hash = key.length;
  for (const part of key) hash = Math.imul(hash ^ (hash >>> 15), 0x2c_1b_3c_6d) ^ part;
  return hash;
}

function isEqual(a: readonly number[], b: readonly number[]): boolean {
  for (let at = 0; at < a.length; at++) if (a[at] !== b[at]) return false;
  return a.length === b.length;
}

const numbers = new Map<unknown, number>();
const values: unknown[] = [];
const byParts = new TupleMap<number>();
const caches: { clear(): void }[] = [numbers, byParts];
/** Begins the parts of an array, which so differ from those of any other object. */
const ARRAY = -1;

/** Returns the same number for equal plain data, which must never change. */
export function numberOf(value: unknown): number {
  const known = numbers.get(value);
  if (known !== undefined) return known;
  if (typeof value !== "object" || value === null) return newNumber(value);
  const parts = partsOf(value);
  return byParts.get(parts) ?? byParts.add(parts, newNumber(withSharedParts(value)));
}

export function shared<T>(value: T): T {
  return values[numberOf(value)] as T;
}

function newNumber(value: unknown): number {
  numbers.set(value, values.length);
  return values.push(value) - 1;
}

function partsOf<T extends object>(value: T): readonly number[] {
  const parts: number[] = [];
  if (Array.isArray(value)) {
    parts.push(ARRAY);
    for (const item of value) parts.push(numberOf(item));
  } else for (const name in value) parts.push(numberOf(name), numberOf(value[name]));
  return parts;
}

function withSharedParts<T extends object>(value: T): object {
  if (Array.isArray(value)) return value.map(shared);
  const copy = { ...value };
  for (const name in value) copy[name] = shared(value[name]);
  return copy;
}

/** Returns `cache`, and has `forgetShared` clear it. */
export function perSearch<T extends { clear(): void }>(cache: T): T {
  caches.push(cache);
  return cache;
}

/** Returns a function that calls `compute` once in a search for the same arguments. It is fastest with shared ones. */
export function memoized<A extends unknown[], R>(compute: (...args: A) => R): (...args: A) => R {
  const results = perSearch(new TupleMap<R>());
  return (...args) => {
    const key = args.map(numberOf);
    return results.get(key) ?? results.add(key, compute(...args));
  };
}

/** Frees the memory of a search that has ended. */
export function forgetShared(): void {
  values.length = 0;
  for (const cache of caches) cache.clear();
}

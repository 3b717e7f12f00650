import { assert } from "../../../base/assert.ts";
import { FifoList, type FifoNode } from "./fifo-list.ts";

type MapEntry<K, V> = readonly [name: K, value: V];

/** A map of bounded size. Setting a key makes it the newest. When the map is full, the oldest key is evicted. */
export class FifoMap<V, K extends string | number = string> {
  readonly capacity: number;
  readonly #nodesByKey = new Map<K, FifoNode<MapEntry<K, V>>>();
  readonly #list = new FifoList<MapEntry<K, V>>();

  /** `capacity` is the maximum number of keys, at least 1. */
  constructor(capacity: number) {
    assert(Number.isSafeInteger(capacity) && capacity >= 1, `a capacity of at least 1, not ${capacity}`);
    this.capacity = capacity;
  }

  get size(): number {
    return this.#nodesByKey.size;
  }

  has(name: K): boolean {
    return this.#nodesByKey.has(name);
  }

  get(name: K): V | undefined {
    return this.#nodesByKey.get(name)?.value[1];
  }

  /** Sets a value and makes it the newest. Returns the evicted value, or null. */
  set(name: K, value: V): V | null {
    const former = this.#nodesByKey.get(name);
    if (former !== undefined) {
      former.value = [name, value];
      this.#list.moveToNewest(former);
      return null;
    }
    const dropped = this.#list.size === this.capacity ? this.#list.oldest : null;
    if (dropped !== null) this.delete(dropped[0]);
    this.#nodesByKey.set(name, this.#list.add([name, value]));
    return dropped === null ? null : dropped[1];
  }

  /** Adds a new key. Returns false and changes nothing if the key exists or the map is full. */
  tryAdd(name: K, value: V): boolean {
    if (this.#nodesByKey.has(name) || this.#nodesByKey.size === this.capacity) return false;
    this.set(name, value);
    return true;
  }

  delete(name: K): void {
    const link = this.#nodesByKey.get(name);
    if (link === undefined) return;
    this.#nodesByKey.delete(name);
    this.#list.remove(link);
  }

  oldestFirst(): Generator<MapEntry<K, V>, void, undefined> {
    return this.#list.oldestFirst();
  }

  /** Returns a copy of the entries, oldest first. */
  entries(): readonly MapEntry<K, V>[] {
    return this.#list.values();
  }
}

/** A node of a FifoList. */
export interface FifoNode<V> {
  value: V;
  older: FifoNode<V> | null;
  newer: FifoNode<V> | null;
}

/**
 * A doubly linked list in insertion order. A Map is too slow as a queue: finding its first key walks over deleted
 * entries, which costs microseconds per eviction.
 */
export class FifoList<V> {
  #oldest: FifoNode<V> | null = null;
  #newest: FifoNode<V> | null = null;
  #size = 0;

  get size(): number {
    return this.#size;
  }

  get oldest(): V | null {
    return this.#oldest?.value ?? null;
  }

  add(value: V): FifoNode<V> {
    return this.#append({ value, older: null, newer: null });
  }

  moveToNewest(link: FifoNode<V>): void {
    if (link === this.#newest) return;
    this.remove(link);
    this.#append(link);
  }

  #append(link: FifoNode<V>): FifoNode<V> {
    link.older = this.#newest;
    if (this.#newest === null) this.#oldest = link;
    else this.#newest.newer = link;
    this.#newest = link;
    this.#size += 1;
    return link;
  }

  remove(link: FifoNode<V>): void {
    if (link.older === null) this.#oldest = link.newer;
    else link.older.newer = link.newer;
    if (link.newer === null) this.#newest = link.older;
    else link.newer.older = link.older;
    // Clear the pointers: a removed node in the GC's old generation would keep all later nodes alive until a full
    // collection.
    link.older = null;
    link.newer = null;
    this.#size -= 1;
  }

  /** Yields the values, oldest first. The list must not change meanwhile. */
  *oldestFirst(): Generator<V, void, undefined> {
    for (let link = this.#oldest; link !== null; link = link.newer) yield link.value;
  }

  /** Returns a copy of the values, oldest first. Copying 65,536 values takes 1 to 2 ms. */
  values(): readonly V[] {
    const values: V[] = [];
    for (let link = this.#oldest; link !== null; link = link.newer) values.push(link.value);
    return values;
  }
}

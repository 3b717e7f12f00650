import { assert } from "../../base/assert.ts";
import { RunningDigest } from "./running-digest.ts";

/**
 * A map of bounded size. Setting a name makes it the newest; when the map is full, the oldest is dropped.
 *
 * It is a linked list because the order of a Map is expensive here: finding the first key of a Map walks over deleted
 * ones, which costs microseconds for every dropped name.
 */
export class FifoMap<V> {
  readonly capacity: number;
  readonly #links = new Map<string, Link<V>>();
  readonly #digest = new RunningDigest();
  #oldest: Link<V> | null = null;
  #newest: Link<V> | null = null;

  /** `capacity`: the maximum number of names, at least 1. */
  constructor(capacity: number) {
    assert(Number.isSafeInteger(capacity) && capacity >= 1, `a capacity of at least 1, not ${capacity}`);
    this.capacity = capacity;
  }

  get size(): number {
    return this.#links.size;
  }

  has(name: string): boolean {
    return this.#links.has(name);
  }

  get(name: string): V | undefined {
    return this.#links.get(name)?.value;
  }

  /** Returns the value that was dropped; null if none was. */
  set(name: string, value: V): V | null {
    this.delete(name);
    const dropped = this.#links.size === this.capacity ? this.#oldest : null;
    if (dropped !== null) this.delete(dropped.name);
    const link = { name, value, older: this.#newest, newer: null };
    if (this.#newest === null) this.#oldest = link;
    else this.#newest.newer = link;
    this.#newest = link;
    this.#links.set(name, link);
    this.#digest.toggle(name, () => value);
    return dropped === null ? null : dropped.value;
  }

  /** Sets a name that is not in the map. Returns false and changes nothing if it is, or if the map is full. */
  add(name: string, value: V): boolean {
    if (this.#links.has(name) || this.#links.size === this.capacity) return false;
    this.set(name, value);
    return true;
  }

  delete(name: string): void {
    const link = this.#links.get(name);
    if (link === undefined) return;
    this.#links.delete(name);
    if (link.older === null) this.#oldest = link.newer;
    else link.older.newer = link.newer;
    if (link.newer === null) this.#newest = link.older;
    else link.newer.older = link.older;
    this.#digest.toggle(name, () => link.value);
  }

  /** Oldest first. */
  *entries(): IterableIterator<readonly [name: string, value: V]> {
    for (let link = this.#oldest; link !== null; link = link.newer) yield [link.name, link.value];
  }

  /** Returns the present entries, oldest first, which can be read later. It copies references: a millisecond or two for 65,536. */
  freeze(): Iterable<readonly [name: string, value: V]> {
    const links: Link<V>[] = [];
    for (let link = this.#oldest; link !== null; link = link.newer) links.push(link);
    return { [Symbol.iterator]: () => pairsOf(links) };
  }

  /** The digest of the names and values, but not of their order. */
  digest(): bigint {
    return this.#digest.read(this.entries());
  }
}

function* pairsOf<V>(
  links: readonly Link<V>[],
): Generator<readonly [name: string, value: V], void, undefined> {
  for (const { name, value } of links) yield [name, value];
}

/** The name and the value of a link never change. */
interface Link<V> {
  readonly name: string;
  readonly value: V;
  older: Link<V> | null;
  newer: Link<V> | null;
}

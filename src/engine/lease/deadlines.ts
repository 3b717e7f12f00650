/** When something ends. `position` is its place in the heap; -1: it is not in it. */
export interface Deadline {
  endsAtMs: number;
  position: number;
}

/** A binary heap whose items can be removed. */
export class Deadlines<T extends Deadline> {
  readonly #heap: T[] = [];

  get earliest(): T | null {
    return this.#heap[0] ?? null;
  }

  /** Adds an item, or moves it after its time has changed. */
  set(item: T): void {
    this.#settle(item, item.position < 0 ? this.#heap.push(item) - 1 : item.position);
  }

  delete(item: T): void {
    if (item.position < 0) return;
    const last = this.#heap.pop() as T;
    if (last !== item) this.#settle(last, item.position);
    item.position = -1;
  }

  #settle(item: T, from: number): void {
    const heap = this.#heap;
    let at = from;
    const timeAt = (position: number): number => heap[position]?.endsAtMs ?? Infinity;
    const moveTo = (position: number): number => {
      const other = heap[position] as T;
      heap[at] = other;
      other.position = at;
      return position;
    };
    while (at > 0 && timeAt((at - 1) >> 1) > item.endsAtMs) at = moveTo((at - 1) >> 1);
    for (;;) {
      const child = 2 * at + (timeAt(2 * at + 2) < timeAt(2 * at + 1) ? 2 : 1);
      if (timeAt(child) >= item.endsAtMs) break;
      at = moveTo(child);
    }
    heap[at] = item;
    item.position = at;
  }
}

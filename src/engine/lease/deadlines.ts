/** An item of a DeadlineHeap. `heapIndex` is -1 while the item is not in the heap. */
export interface DeadlineHeapItem {
  dueAtMs: number;
  heapIndex: number;
}

/** A binary min-heap ordered by deadline, which supports updating and removing any item. */
export class DeadlineHeap<T extends DeadlineHeapItem> {
  readonly #heap: T[] = [];

  get earliest(): T | null {
    return this.#heap[0] ?? null;
  }

  /** Adds an item, or restores the heap order after the item's deadline has changed. */
  addOrUpdate(item: T): void {
    this.#sift(item, item.heapIndex < 0 ? this.#heap.push(item) - 1 : item.heapIndex);
  }

  delete(item: T): void {
    if (item.heapIndex < 0) return;
    const last = this.#heap.pop() as T;
    if (last !== item) this.#sift(last, item.heapIndex);
    item.heapIndex = -1;
  }

  #sift(item: T, from: number): void {
    const heap = this.#heap;
    const { dueAtMs } = item;
    let at = from;
    while (at > 0 && this.#deadlineAtHeapIndex((at - 1) >> 1) > dueAtMs) at = this.#move((at - 1) >> 1, at);
    for (let left = 2 * at + 1; left < heap.length; left = 2 * at + 1) {
      const child =
        left + 1 < heap.length && this.#deadlineAtHeapIndex(left + 1) < this.#deadlineAtHeapIndex(left)
          ? left + 1
          : left;
      if (this.#deadlineAtHeapIndex(child) >= dueAtMs) break;
      at = this.#move(child, at);
    }
    heap[at] = item;
    item.heapIndex = at;
  }

  #deadlineAtHeapIndex(position: number): number {
    return (this.#heap[position] as T).dueAtMs;
  }

  /** Moves an item within the heap, and returns the vacated position. */
  #move(from: number, to: number): number {
    const item = this.#heap[from] as T;
    this.#heap[to] = item;
    item.heapIndex = to;
    return from;
  }
}

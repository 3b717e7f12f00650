/** An action that is due at a virtual time. Actions with the same time run in the order in which they were scheduled. */
interface ScheduledAction {
  readonly atUs: number;
  readonly sequenceNumber: number;
  readonly action: () => void;
}

/** Virtual time in microseconds, from 0, with the queue of all scheduled actions (a binary heap). */
export class Timeline {
  readonly #heap: ScheduledAction[] = [];
  #lastSequenceNumber = 0;
  #nowUs = 0;

  get nowUs(): number {
    return this.#nowUs;
  }

  /** Schedules an action after a delay, which is rounded up. Actions for the same time run in the order of the calls. */
  schedule(delayUs: number, action: () => void): void {
    this.#lastSequenceNumber += 1;
    const due = {
      atUs: this.#nowUs + Math.max(0, Math.ceil(delayUs)),
      sequenceNumber: this.#lastSequenceNumber,
      action,
    };
    this.#siftUp(due, this.#heap.length);
  }

  /** Advances the time to the next scheduled action and returns the action; null if there is none. */
  advanceToNextAction(): (() => void) | null {
    const first = this.#heap[0];
    const last = this.#heap.pop();
    if (first === undefined || last === undefined) return null;
    if (first !== last) this.#siftUp(last, this.#moveEmptySlotToLeaf());
    this.#nowUs = first.atUs;
    return first.action;
  }

  /** Inserts `due` at the empty heap slot `at`, and sifts it up. */
  #siftUp(due: ScheduledAction, at: number): void {
    const heap = this.#heap;
    while (at > 0) {
      const parentAt = (at - 1) >> 1;
      const parent = heap[parentAt];
      if (parent === undefined || isBefore(parent, due)) break;
      heap[at] = parent;
      at = parentAt;
    }
    heap[at] = due;
  }

  /**
   * Moves the empty root slot down to a leaf, and returns the leaf's index. The caller puts the heap's last element
   * into that leaf, and sifts it up. The element usually belongs near the bottom, so this needs fewer comparisons than
   * sifting it down from the root.
   */
  #moveEmptySlotToLeaf(): number {
    const heap = this.#heap;
    let at = 0;
    for (;;) {
      let childAt = 2 * at + 1;
      let child = heap[childAt];
      if (child === undefined) return at;
      const right = heap[childAt + 1];
      if (right !== undefined && isBefore(right, child)) {
        child = right;
        childAt += 1;
      }
      heap[at] = child;
      at = childAt;
    }
  }
}

function isBefore(a: ScheduledAction, b: ScheduledAction): boolean {
  return a.atUs < b.atUs || (a.atUs === b.atUs && a.sequenceNumber < b.sequenceNumber);
}

/**
 * The accesses that are not linearized yet, as a linked list of their invocations and completions in time order (Wing
 * and Gong, "Testing and verifying concurrent objects", 1993). Linearizing an access unlinks its two nodes, and
 * backtracking reinserts them (Lowe, "Testing for linearizability", 2017):
 *
 *   start a   start b   end b   start c   end a   …
 *   └─ may be next ─┘   └ accesses that start from here on must come after b
 *
 * An access with an unknown outcome has no end. At equal times starts come before ends, so such accesses are
 * concurrent.
 */
import { assert } from "../../base/assert.ts";
import type { RegisterAccess, RegisterValue } from "./register-access.ts";

/** Limits the time and memory of a search. */
export class StepBudget {
  #stepsLeft: number;

  constructor(maxSteps: number) {
    this.#stepsLeft = maxSteps;
  }

  get exhausted(): boolean {
    return this.#stepsLeft < 0;
  }

  spend(steps: number): void {
    this.#stepsLeft -= steps;
  }
}

/** A node of the doubly linked list. A removed node keeps its pointers, so that it can be reinserted at the same position. */
class Link {
  previous: Link = this;
  next: Link = this;
  /** The access whose invocation this list node represents, or null. */
  readonly starting: PendingAccess | null;
  /** The access whose completion this list node represents, or null. The list's sentinel has neither `starting` nor `ending`. */
  readonly ending: PendingAccess | null;

  constructor(starting: PendingAccess | null, ending: PendingAccess | null) {
    this.starting = starting;
    this.ending = ending;
  }

  insertBefore(next: Link): void {
    this.next = next;
    this.previous = next.previous;
    this.putBack();
  }

  remove(): void {
    this.previous.next = this.next;
    this.next.previous = this.previous;
  }

  putBack(): void {
    this.previous.next = this;
    this.next.previous = this;
  }
}

class PendingAccess {
  readonly access: RegisterAccess;
  /** The index of this access in the bit set `placedRequired` or `placedOptional`. */
  readonly bit: number;
  readonly start = new Link(this, null);
  readonly end = new Link(null, this);

  constructor(access: RegisterAccess, bit: number) {
    this.access = access;
    this.bit = bit;
  }
}

export class PendingAccesses {
  readonly #sentinel = new Link(null, null);
  readonly #placed: PendingAccess[] = [];
  readonly #budget: StepBudget;
  #requiredCount = 0;
  /** One bit for each access that certainly took effect, in invocation order. The bit is set once the access is linearized. */
  readonly placedRequired: Uint32Array;
  /** One bit for each access with an unknown outcome. The bit is set once the access is linearized. */
  readonly placedOptional: Uint32Array;

  /**
   * `accesses` must be sorted by invocation time. This object maintains the reader and writer counts in their
   * `RegisterValue`s.
   */
  constructor(accesses: readonly RegisterAccess[], budget: StepBudget) {
    this.#budget = budget;
    let optionalCount = 0;
    const pending = accesses.map((access) => {
      count(access, 1);
      return new PendingAccess(access, access.required ? this.#requiredCount++ : optionalCount++);
    });
    for (const link of byTime(pending)) link.insertBefore(this.#sentinel);
    this.placedRequired = new Uint32Array(Math.ceil(this.#requiredCount / 32));
    this.placedOptional = new Uint32Array(Math.ceil(optionalCount / 32));
  }

  /** The number of accesses that certainly took effect and are not linearized yet. */
  get requiredCount(): number {
    return this.#requiredCount;
  }

  get placedCount(): number {
    return this.#placed.length;
  }

  /** The accesses that are linearized so far, in order. */
  get placed(): readonly RegisterAccess[] {
    return this.#placed.map(({ access }) => access);
  }

  /**
   * Calls `take` with each access that real-time order allows next, in invocation order, and linearizes those for which
   * it returns true.
   */
  sweep(take: (access: RegisterAccess) => boolean): void {
    let steps = 1;
    for (let link = this.#sentinel.next; link.starting !== null; link = link.next) {
      steps += 1;
      if (take(link.starting.access)) this.#place(link.starting);
    }
    this.#budget.spend(steps);
  }

  /** Returns whether a remaining write of `value` is invoked before the first remaining read of it completes. */
  isSetInTime(value: RegisterValue): boolean {
    if (value.requiredReaderCount === 0) return true;
    if (value.writerCount === 0) return false;
    let steps = 1;
    let link = this.#sentinel.next;
    while (link.starting?.access.sets !== value && link.ending?.access.needs !== value) {
      steps += 1;
      link = link.next;
    }
    this.#budget.spend(steps);
    return link.starting !== null;
  }

  /** Appends `access` to the linearization. Real-time order must allow it to come next. */
  place(access: RegisterAccess): void {
    const before = this.#placed.length;
    this.sweep((candidate) => candidate === access);
    assert(this.#placed.length === before + 1, "the access may be next");
  }

  /** Shortens the order to its first `placedCount` accesses. */
  undo(placedCount: number): void {
    while (this.#placed.length > placedCount) {
      const last = this.#placed.pop();
      if (last !== undefined) this.#putBack(last);
    }
  }

  /**
   * Appends an access to the linearization. Its invocation node is unlinked last, because `sweep` continues iterating
   * from that node.
   */
  #place(pending: PendingAccess): void {
    if (pending.access.required) pending.end.remove();
    pending.start.remove();
    this.#placed.push(pending);
    this.#updateCounts(pending, -1);
  }

  #putBack(pending: PendingAccess): void {
    pending.start.putBack();
    if (pending.access.required) pending.end.putBack();
    this.#updateCounts(pending, 1);
  }

  #updateCounts({ access, bit }: PendingAccess, change: 1 | -1): void {
    count(access, change);
    if (access.required) this.#requiredCount += change;
    const bits = access.required ? this.placedRequired : this.placedOptional;
    bits[bit >>> 5] = (bits[bit >>> 5] ?? 0) ^ (1 << (bit & 31));
  }
}

function count({ needs, sets, required }: RegisterAccess, change: 1 | -1): void {
  if (needs !== null) {
    needs.readerCount += change;
    if (required) needs.requiredReaderCount += change;
  }
  if (sets !== null) sets.writerCount += change;
}

function byTime(pending: readonly PendingAccess[]): readonly Link[] {
  const links = pending.map(({ access, start }) => ({ at: access.start, order: 0, link: start }));
  for (const { access, end } of pending) {
    if (access.required) links.push({ at: access.end, order: 1, link: end });
  }
  return links.toSorted((a, b) => a.at - b.at || a.order - b.order).map(({ link }) => link);
}

/**
 * The accesses that are not linearized yet, as a linked list of their invocations and completions in time order (Wing
 * and Gong, "Testing and verifying concurrent objects", 1993). Linearizing an access unlinks its two nodes, and
 * backtracking reinserts them (Lowe, "Testing for linearizability", 2017):
 *
 *   start a   start b   end b   start c   end a   …
 *   └─ may be next ─┘   └ accesses that start from here on must come after b
 *
 * An access with an unknown outcome has no end. If one access starts at the very time that another ends, the start is
 * listed first, so the two count as concurrent.
 */
import { assert } from "../../base/assert.ts";
import type { RegisterAccess, RegisterValue } from "./register-access.ts";

/** Limits the time and memory of a search. */
export class SearchBudget {
  #stepsLeft: number;

  constructor(maxSteps: number) {
    this.#stepsLeft = maxSteps;
  }

  get isExhausted(): boolean {
    return this.#stepsLeft < 0;
  }

  spend(steps: number): void {
    this.#stepsLeft -= steps;
  }
}

/** A node of the doubly linked list. A removed node keeps its pointers, so that it can be reinserted at the same position. */
class EventListNode {
  previous: EventListNode = this;
  next: EventListNode = this;
  /** The access whose invocation this list node represents, or null. */
  readonly invocationOf: UnlinearizedAccess | null;
  /**
   * The access whose completion this list node represents, or null. In the list's sentinel, both this field and
   * `invocationOf` are null.
   */
  readonly completionOf: UnlinearizedAccess | null;

  constructor(starting: UnlinearizedAccess | null, ending: UnlinearizedAccess | null) {
    this.invocationOf = starting;
    this.completionOf = ending;
  }

  insertBefore(next: EventListNode): void {
    this.next = next;
    this.previous = next.previous;
    this.reinsert();
  }

  remove(): void {
    this.previous.next = this.next;
    this.next.previous = this.previous;
  }

  reinsert(): void {
    this.previous.next = this;
    this.next.previous = this;
  }
}

class UnlinearizedAccess {
  readonly access: RegisterAccess;
  /** The index of this access in the bit set `linearizedKnownOutcomeBits` or `linearizedUnknownOutcomeBits`. */
  readonly indexInLinearizedBits: number;
  readonly invocationNode = new EventListNode(this, null);
  readonly completionNode = new EventListNode(null, this);

  constructor(access: RegisterAccess, bit: number) {
    this.access = access;
    this.indexInLinearizedBits = bit;
  }
}

export class UnlinearizedAccesses {
  readonly #sentinel = new EventListNode(null, null);
  readonly #undoStack: UnlinearizedAccess[] = [];
  readonly #searchBudget: SearchBudget;
  #completedOpsLeftToLinearize = 0;
  /** One bit for each access that certainly took effect, in invocation order. The bit is set once the access is linearized. */
  readonly linearizedKnownOutcomeBits: Uint32Array;
  /** One bit for each access with an unknown outcome. The bit is set once the access is linearized. */
  readonly linearizedUnknownOutcomeBits: Uint32Array;

  /**
   * `accesses` must be sorted by invocation time. Each `RegisterValue` counts its unlinearized readers and writers, and
   * this object keeps those counts up to date.
   */
  constructor(accesses: readonly RegisterAccess[], budget: SearchBudget) {
    this.#searchBudget = budget;
    let optionalCount = 0;
    const pending = accesses.map((access) => {
      adjustReaderAndWriterCounts(access, 1);
      return new UnlinearizedAccess(
        access,
        access.definitelyTookEffect ? this.#completedOpsLeftToLinearize++ : optionalCount++,
      );
    });
    for (const link of eventsInTimeOrder(pending)) link.insertBefore(this.#sentinel);
    this.linearizedKnownOutcomeBits = new Uint32Array(Math.ceil(this.#completedOpsLeftToLinearize / 32));
    this.linearizedUnknownOutcomeBits = new Uint32Array(Math.ceil(optionalCount / 32));
  }

  /** The number of accesses that certainly took effect and are not linearized yet. */
  get completedOpsLeftToLinearize(): number {
    return this.#completedOpsLeftToLinearize;
  }

  get linearizedCount(): number {
    return this.#undoStack.length;
  }

  /** The accesses that are linearized so far, in order. */
  get linearized(): readonly RegisterAccess[] {
    return this.#undoStack.map(({ access }) => access);
  }

  /**
   * Calls `take` with each access that real-time order allows next, in invocation order, and linearizes those for which
   * it returns true.
   */
  linearizeEligibleAccessesIf(take: (access: RegisterAccess) => boolean): void {
    let steps = 1;
    for (let link = this.#sentinel.next; link.invocationOf !== null; link = link.next) {
      steps += 1;
      if (take(link.invocationOf.access)) this.#linearize(link.invocationOf);
    }
    this.#searchBudget.spend(steps);
  }

  /**
   * Returns whether the unlinearized reads of `value` could still succeed if the register were overwritten now. For
   * that, an unlinearized write of `value` must be invoked before the first of those reads completes.
   */
  canRestoreValueForPendingReads(value: RegisterValue): boolean {
    if (value.completedReadersLeftToLinearize === 0) return true;
    if (value.unlinearizedWriterCount === 0) return false;
    let steps = 1;
    let link = this.#sentinel.next;
    while (
      link.invocationOf?.access.valueWritten !== value &&
      link.completionOf?.access.valueRead !== value
    ) {
      steps += 1;
      link = link.next;
    }
    this.#searchBudget.spend(steps);
    return link.invocationOf !== null;
  }

  /** Appends `access` to the linearization. Real-time order must allow it to come next. */
  linearize(access: RegisterAccess): void {
    const before = this.#undoStack.length;
    this.linearizeEligibleAccessesIf((candidate) => candidate === access);
    assert(this.#undoStack.length === before + 1, "the access may be next");
  }

  /** Backtracks, so that only the first `placedCount` accesses remain linearized. */
  rewindTo(placedCount: number): void {
    while (this.#undoStack.length > placedCount) {
      const last = this.#undoStack.pop();
      if (last !== undefined) this.#reinsert(last);
    }
  }

  /**
   * Appends an access to the linearization, and unlinks its nodes.
   *
   * The completion node must be unlinked first. An unlinked node keeps its `next` pointer, and `linearizeEligibleAccessesIf`
   * continues at `invocationNode.next`. In the opposite order, that pointer could still lead to the unlinked completion
   * node.
   */
  #linearize(pending: UnlinearizedAccess): void {
    if (pending.access.definitelyTookEffect) pending.completionNode.remove();
    pending.invocationNode.remove();
    this.#undoStack.push(pending);
    this.#adjustUnlinearizedCountsAndBits(pending, -1);
  }

  #reinsert(pending: UnlinearizedAccess): void {
    pending.invocationNode.reinsert();
    if (pending.access.definitelyTookEffect) pending.completionNode.reinsert();
    this.#adjustUnlinearizedCountsAndBits(pending, 1);
  }

  #adjustUnlinearizedCountsAndBits(
    { access, indexInLinearizedBits }: UnlinearizedAccess,
    change: 1 | -1,
  ): void {
    adjustReaderAndWriterCounts(access, change);
    if (access.definitelyTookEffect) this.#completedOpsLeftToLinearize += change;
    const bits = access.definitelyTookEffect
      ? this.linearizedKnownOutcomeBits
      : this.linearizedUnknownOutcomeBits;
    bits[indexInLinearizedBits >>> 5] =
      (bits[indexInLinearizedBits >>> 5] ?? 0) ^ (1 << (indexInLinearizedBits & 31));
  }
}

function adjustReaderAndWriterCounts(
  { valueRead, valueWritten, definitelyTookEffect }: RegisterAccess,
  change: 1 | -1,
): void {
  if (valueRead !== null) {
    valueRead.unlinearizedReaderCount += change;
    if (definitelyTookEffect) valueRead.completedReadersLeftToLinearize += change;
  }
  if (valueWritten !== null) valueWritten.unlinearizedWriterCount += change;
}

function eventsInTimeOrder(pending: readonly UnlinearizedAccess[]): readonly EventListNode[] {
  const links = pending.map(({ access, invocationNode }) => ({
    at: access.earliestPossibleEffectTime,
    order: 0,
    link: invocationNode,
  }));
  for (const { access, completionNode } of pending) {
    if (access.definitelyTookEffect)
      links.push({ at: access.latestPossibleEffectTime, order: 1, link: completionNode });
  }
  return links.toSorted((a, b) => a.at - b.at || a.order - b.order).map(({ link }) => link);
}

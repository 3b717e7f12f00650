/**
 * Converts the operations on one key to register accesses, the input of the linearizability search. An access may read
 * one value and write another. It is optional if it may not have taken effect.
 *
 *   operation                | reads | writes |
 *   put v                    | –     | v      | optional if its outcome is unknown
 *   get -> v                 | v     | –      |
 *   swap e for n, swapped    | e     | n      |
 *   swap e for n, unknown    | e     | n      | optional: a swap that fails or never runs changes nothing
 *   swap, not swapped, has v | v     | –      |
 *
 * Optional accesses whose written value is never read are left out. They cannot change the verdict.
 */
import { assert } from "../../base/assert.ts";
import { completedAt, describeOperation, type HistoryOperation, type Value } from "./history.ts";

/** A value that some access reads or writes. The search updates the counts as it linearizes accesses. */
export interface RegisterValue {
  readonly id: number;
  readonly value: Value;
  /** The number of accesses that read this value and are not linearized yet. */
  readerCount: number;
  /** The number of accesses that read this value, certainly took effect, and are not linearized yet. */
  requiredReaderCount: number;
  /** The number of accesses that write this value and are not linearized yet. */
  writerCount: number;
}

export interface RegisterAccess {
  readonly operation: HistoryOperation;
  /** The value that the register must have just before; null: any value. */
  readonly needs: RegisterValue | null;
  /** The value that the access writes; null if it only reads. Every access reads, writes, or does both. */
  readonly sets: RegisterValue | null;
  /** Whether the access certainly took effect. */
  readonly required: boolean;
  /** The access took effect at this time or later. */
  readonly start: number;
  /** The latest time at which the access can have taken effect; Infinity if its outcome is unknown. */
  readonly end: number;
}

export interface Register {
  /** The accesses, sorted by start time. */
  readonly accesses: readonly RegisterAccess[];
  /** The value at the start: the key is missing. */
  readonly initial: RegisterValue;
}

/** Returns the accesses of operations on one key. */
export function registerOf(operations: readonly HistoryOperation[]): Register {
  const values = new ValueTable();
  const initial = values.of(null);
  const accesses = operations
    .map((operation) => accessOf(operation, values))
    .filter((access) => access !== null)
    .toSorted((a, b) => a.start - b.start);
  return { accesses: withoutUnreadOptional(accesses), initial };
}

class ValueTable {
  readonly #values = new Map<Value, RegisterValue>();
  #count = 0;

  of(value: Value): RegisterValue {
    const known = this.#values.get(value) ?? this.fresh(value);
    this.#values.set(value, known);
    return known;
  }

  /** Returns a value that no other access uses. */
  fresh(value: Value): RegisterValue {
    this.#count += 1;
    return { id: this.#count, value, readerCount: 0, requiredReaderCount: 0, writerCount: 0 };
  }
}

/** Returns null if the operation says nothing about the register. */
function accessOf(operation: HistoryOperation, values: ValueTable): RegisterAccess | null {
  const { invokedAt: start, outcome } = operation;
  const end = completedAt(operation) ?? Infinity;
  assert(Number.isFinite(start) && end >= start, `impossible times: ${describeOperation(operation)}`);
  const access = { operation, start, end, required: end !== Infinity };
  if (outcome.kind === "failed" || outcome.kind === "unanswered") return null;
  if (operation.kind === "put") return { ...access, needs: null, sets: values.of(operation.value) };
  if ("value" in outcome) {
    // A swap that fails although the key had the expected value contradicts itself. No order may contain it.
    const isContradiction = operation.kind === "compareAndSwap" && outcome.value === operation.expected;
    return {
      ...access,
      needs: isContradiction ? values.fresh(outcome.value) : values.of(outcome.value),
      sets: null,
    };
  }
  if (operation.kind === "get") return null;
  const { expected, value } = operation;
  return { ...access, needs: values.of(expected), sets: value === expected ? null : values.of(value) };
}

/** Drops the writes with an unknown outcome whose value is never read, because they cannot change the verdict. */
function withoutUnreadOptional(accesses: readonly RegisterAccess[]): readonly RegisterAccess[] {
  const needed = new Set(accesses.map(({ needs }) => needs));
  const left = accesses.filter(({ required, sets }) => required || (sets !== null && needed.has(sets)));
  return left.length === accesses.length ? left : withoutUnreadOptional(left);
}

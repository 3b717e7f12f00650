/**
 * Converts the operations on one key to register accesses, the input of the linearizability search. An access may read
 * one value and write another. It is optional if it might not have taken effect. CAS stands for compare-and-swap.
 *
 *   operation                    | reads | writes |
 *   put v                        | –     | v      | optional if its outcome is unknown
 *   get that returned v          | v     | –      |
 *   CAS from e to n, succeeded   | e     | n      |
 *   CAS from e to n, unknown     | e     | n      | optional: a CAS that fails or never runs changes nothing
 *   CAS that found v, and failed | v     | –      |
 *
 * Optional accesses whose written value is never read are left out. They cannot change the verdict.
 */
import { assert } from "../../base/assert.ts";
import { completedAt, describeOperation, type HistoryOperation, type Value } from "./history.ts";

/** A value that a `RegisterAccess` reads or writes. `UnlinearizedAccesses` keeps the counts up to date. */
export interface RegisterValue {
  readonly id: number;
  readonly value: Value;
  /** The number of accesses that read this value and are not linearized yet. */
  unlinearizedReaderCount: number;
  /** The number of accesses that read this value, certainly took effect, and are not linearized yet. */
  completedReadersLeftToLinearize: number;
  /** The number of accesses that write this value and are not linearized yet. */
  unlinearizedWriterCount: number;
}

export interface RegisterAccess {
  readonly operation: HistoryOperation;
  /** The value that the register must hold when this access takes effect; null if any value will do. */
  readonly valueRead: RegisterValue | null;
  /** The value that the access writes; null if it only reads. Every access reads, writes, or does both. */
  readonly valueWritten: RegisterValue | null;
  /** Whether the access certainly took effect. */
  readonly definitelyTookEffect: boolean;
  /** The access took effect at this time or later. */
  readonly earliestPossibleEffectTime: number;
  /** The latest time at which the access can have taken effect; Infinity if its outcome is unknown. */
  readonly latestPossibleEffectTime: number;
}

export interface Register {
  /** The accesses, sorted by start time. */
  readonly accesses: readonly RegisterAccess[];
  /** The register's value before the first access. It represents a key that does not exist. */
  readonly initialValue: RegisterValue;
}

/** Converts the operations on one key to the reads and writes of a register, which the linearizability search takes as input. */
export function modelKeyHistoryAsRegister(operations: readonly HistoryOperation[]): Register {
  const values = new RegisterValueInterner();
  const initial = values.intern(null);
  const accesses = operations
    .map((operation) => toRegisterAccess(operation, values))
    .filter((access) => access !== null)
    .toSorted((a, b) => a.earliestPossibleEffectTime - b.earliestPossibleEffectTime);
  return { accesses: dropUnansweredWritesNeverRead(accesses), initialValue: initial };
}

class RegisterValueInterner {
  readonly #values = new Map<Value, RegisterValue>();
  #lastValueId = 0;

  intern(value: Value): RegisterValue {
    const known = this.#values.get(value) ?? this.createUninternedValue(value);
    this.#values.set(value, known);
    return known;
  }

  /** Creates a register value that equals no other, even one with the same content. */
  createUninternedValue(value: Value): RegisterValue {
    this.#lastValueId += 1;
    return {
      id: this.#lastValueId,
      value,
      unlinearizedReaderCount: 0,
      completedReadersLeftToLinearize: 0,
      unlinearizedWriterCount: 0,
    };
  }
}

/** Converts an operation to a register access. Returns null for a failed write or an unanswered read, which constrain nothing. */
function toRegisterAccess(operation: HistoryOperation, values: RegisterValueInterner): RegisterAccess | null {
  const { invokedAt: start, outcome } = operation;
  const end = completedAt(operation) ?? Infinity;
  assert(Number.isFinite(start) && end >= start, `impossible times: ${describeOperation(operation)}`);
  const access = {
    operation,
    earliestPossibleEffectTime: start,
    latestPossibleEffectTime: end,
    definitelyTookEffect: end !== Infinity,
  };
  if (outcome.kind === "failed" || outcome.kind === "unanswered") return null;
  if (operation.kind === "put")
    return { ...access, valueRead: null, valueWritten: values.intern(operation.value) };
  if ("value" in outcome) {
    // A compare-and-swap that fails, yet reports that the key had the expected value, contradicts itself. Model such an
    // answer as a read of a value that is never written, so that the check finds a violation.
    const isContradiction = operation.kind === "compareAndSwap" && outcome.value === operation.expectedValue;
    return {
      ...access,
      valueRead: isContradiction ? values.createUninternedValue(outcome.value) : values.intern(outcome.value),
      valueWritten: null,
    };
  }
  if (operation.kind === "get") return null;
  const { expectedValue, value } = operation;
  return {
    ...access,
    valueRead: values.intern(expectedValue),
    valueWritten: value === expectedValue ? null : values.intern(value),
  };
}

/** Drops the writes with an unknown outcome whose value is never read, because they cannot change the verdict. */
function dropUnansweredWritesNeverRead(accesses: readonly RegisterAccess[]): readonly RegisterAccess[] {
  const needed = new Set(accesses.map(({ valueRead }) => valueRead));
  const left = accesses.filter(
    ({ definitelyTookEffect, valueWritten }) =>
      definitelyTookEffect || (valueWritten !== null && needed.has(valueWritten)),
  );
  return left.length === accesses.length ? left : dropUnansweredWritesNeverRead(left);
}

/**
 * The operations of clients and their results, to be checked for linearizability. All times are from one clock, in any
 * unit. An operation takes effect between its invocation and its completion, both included, so two operations are
 * concurrent even when one is invoked at the very time at which the other completes.
 */
import { assert } from "../../base/assert.ts";

/** The value of a key; null: the key is missing, which differs from "". */
export type Value = string | null;

/** How a put ended for the client. */
export type ObservedPutOutcome =
  | { readonly kind: "ok"; readonly completedAt: number }
  /** The client got no answer. The put may take effect once, at any time after its invocation, or never. */
  | { readonly kind: "unknown" }
  /** The put never took effect and never will. */
  | { readonly kind: "failed" };

/** How a get ended for the client. */
export type ObservedGetOutcome =
  | { readonly kind: "ok"; readonly completedAt: number; readonly value: Value }
  | { readonly kind: "unanswered" };

/** How a compare-and-swap ended for the client. */
export type ObservedCasOutcome =
  | { readonly kind: "swapped"; readonly completedAt: number }
  /** The key had `value` instead of the expected one. */
  | { readonly kind: "notSwapped"; readonly completedAt: number; readonly value: Value }
  | { readonly kind: "unknown" }
  | { readonly kind: "failed" };

export interface Invocation {
  readonly client: string;
  readonly key: string;
  readonly invokedAt: number;
}

export interface PutOrDelete extends Invocation {
  readonly kind: "put";
  /** The written value; null for a delete. */
  readonly value: Value;
  readonly outcome: ObservedPutOutcome;
}

export interface Get extends Invocation {
  readonly kind: "get";
  readonly outcome: ObservedGetOutcome;
}

/** Sets the key to `value` if its current value is `expectedValue`. */
export interface CompareAndSwap extends Invocation {
  readonly kind: "compareAndSwap";
  readonly expectedValue: Value;
  readonly value: string;
  readonly outcome: ObservedCasOutcome;
}

export type HistoryOperation = PutOrDelete | Get | CompareAndSwap;

/**
 * Records operations as they are invoked. Until its outcome is recorded, a write counts as "unknown" and a get as
 * "unanswered".
 */
export class OperationHistory {
  readonly #operations: HistoryOperation[] = [];

  /** The operations in the order of their invocation. */
  get operations(): readonly HistoryOperation[] {
    return this.#operations;
  }

  /** Records the invocation of a put. Returns a function to call once with its outcome. */
  beginPut(invocation: Invocation, value: Value): (outcome: ObservedPutOutcome) => void {
    const put: PutOrDelete = { ...invocation, kind: "put", value, outcome: { kind: "unknown" } };
    return this.#recordInvocation(put, (outcome) => ({ ...put, outcome }));
  }

  /** Records the invocation of a get. Returns a function to call once with its outcome. */
  beginGet(invocation: Invocation): (outcome: ObservedGetOutcome) => void {
    const get: Get = { ...invocation, kind: "get", outcome: { kind: "unanswered" } };
    return this.#recordInvocation(get, (outcome) => ({ ...get, outcome }));
  }

  /** Records the invocation of a compare-and-swap. Returns a function to call once with its outcome. */
  beginCompareAndSwap(
    invocation: Invocation,
    expected: Value,
    value: string,
  ): (outcome: ObservedCasOutcome) => void {
    const outcome: ObservedCasOutcome = { kind: "unknown" };
    const swap: CompareAndSwap = {
      ...invocation,
      kind: "compareAndSwap",
      expectedValue: expected,
      value,
      outcome,
    };
    return this.#recordInvocation(swap, (outcome) => ({ ...swap, outcome }));
  }

  #recordInvocation<O>(
    begun: HistoryOperation,
    withResult: (outcome: O) => HistoryOperation,
  ): (outcome: O) => void {
    const place = this.#operations.push(begun) - 1;
    return (outcome) => {
      assert(this.#operations[place] === begun, `an operation has two results: ${describeOperation(begun)}`);
      this.#operations[place] = withResult(outcome);
    };
  }
}

/** Returns when the client got its answer, or null if it got none. */
export function completedAt({ outcome }: HistoryOperation): number | null {
  return "completedAt" in outcome ? outcome.completedAt : null;
}

/** Returns one line, such as `a: put "1" [0, 5]`, `b: get -> missing [2, 3]` or `c: put "2" unknown [4, …)`. */
export function describeOperation(operation: HistoryOperation): string {
  const completed = completedAt(operation);
  const times = `[${operation.invokedAt}, ${completed === null ? "…)" : `${completed}]`}`;
  return `${operation.client}: ${describeCall(operation)}${describeOutcome(operation)} ${times}`;
}

const MAX_SHOWN_VALUE_CHARACTERS = 40;

/** Returns the value in quotes. Long values are cut. */
export function describeValue(value: Value): string {
  if (value === null) return "missing";
  const cut =
    value.length > MAX_SHOWN_VALUE_CHARACTERS ? `${value.slice(0, MAX_SHOWN_VALUE_CHARACTERS)}…` : value;
  return JSON.stringify(cut);
}

function describeCall(operation: HistoryOperation): string {
  switch (operation.kind) {
    case "put":
      return `put ${describeValue(operation.value)}`;
    case "get":
      return "get";
    case "compareAndSwap":
      return `swap ${describeValue(operation.expectedValue)} for ${describeValue(operation.value)}`;
  }
}

function describeOutcome({ outcome }: HistoryOperation): string {
  if ("value" in outcome) return ` -> ${describeValue(outcome.value)}`;
  return outcome.kind === "ok" ? "" : ` ${outcome.kind}`;
}

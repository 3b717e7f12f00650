import { completedAt, type HistoryOperation, type Value } from "../../../src/sim/linearizability/history.ts";

type Store = ReadonlyMap<string, Value>;

/** Checks a history by trying every order of its operations on a store. Feasible for about seven operations. */
export function isLinearizable(operations: readonly HistoryOperation[]): boolean {
  return canFollow(new Map(), operations);
}

function canFollow(store: Store, left: readonly HistoryOperation[]): boolean {
  if (!left.some(mustHappen)) return true;
  return left.some((next) => {
    if (left.some((other) => completesBefore(other, next))) return false;
    const after = effect(store, next);
    return (
      after !== null &&
      canFollow(
        after,
        left.filter((other) => other !== next),
      )
    );
  });
}

function mustHappen(operation: HistoryOperation): boolean {
  return completedAt(operation) !== null;
}

function completesBefore(operation: HistoryOperation, other: HistoryOperation): boolean {
  return (completedAt(operation) ?? Infinity) < other.invokedAt;
}

/** Returns the store after the operation; null if the store contradicts the answer of the operation. */
function effect(store: Store, operation: HistoryOperation): Store | null {
  const { key, kind, outcome } = operation;
  const held = store.get(key) ?? null;
  if (outcome.kind === "failed" || outcome.kind === "unanswered") return store;
  if (kind === "get") return "value" in outcome && outcome.value === held ? store : null;
  if (kind === "put") return new Map(store).set(key, operation.value);
  const swaps = held === operation.expectedValue;
  const right = outcome.kind === "unknown" || swaps === (outcome.kind === "swapped");
  if (!right || (outcome.kind === "notSwapped" && outcome.value !== held)) return null;
  return swaps ? new Map(store).set(key, operation.value) : store;
}

/**
 * To sort by value, or to compare a value with "greater" or "less", the state machine must read stored values. If one
 * is damaged beyond repair, the operation cannot be applied, and blocks all later log entries. So this module checks
 * that the values are readable before the operation is proposed.
 *
 * A put with `ignore_value` is checked too, because it reuses the key's old value, whose file may be unreadable.
 */
import type { KeyRange } from "../../../engine/kv/key-range.ts";
import type { Revision } from "../../../engine/kv/key-version.ts";
import type { StateReader } from "../../../engine/kv/state-reader.ts";
import { BYTES_PER_WORK_UNIT, type Steps } from "../../../engine/kv/steps.ts";
import { retryAfterRepair, DamagedValueError } from "../../../engine/kv/damaged-values.ts";
import { readWithoutBlocking } from "../../../engine/kv/cold-values.ts";
import { revisionRefusal } from "../../../engine/kv/txn/range-read.ts";
import type { TxnComparison, KvOperation } from "../../../engine/kv/txn/transaction.ts";
import type { ByteString } from "../../../base/byte-string.ts";

export function dependsOnValueOrder(operation: KvOperation): boolean {
  if (operation.kind !== "transaction") return operation.kind === "range" && operation.sortBy === "value";
  const { compare, success, failure } = operation;
  return (
    compare.some(isValueOrderComparison) ||
    success.some(dependsOnValueOrder) ||
    failure.some(dependsOnValueOrder)
  );
}

/** Reads the current value of each key that the operation puts with `ignore_value`, and returns whether any is damaged. */
export function hasIgnoreValuePutOnDamagedValue(machine: StateReader, operation: KvOperation): boolean {
  if (operation.kind === "transaction")
    return [operation.success, operation.failure].some((branch) =>
      branch.some((inner) => hasIgnoreValuePutOnDamagedValue(machine, inner)),
    );
  if (operation.kind !== "put" || operation.value !== null) return false;
  try {
    return prefetchForIgnoreValuePut(machine, operation.key).next().done !== true;
  } catch (error) {
    if (error instanceof DamagedValueError) return true;
    throw error;
  }
}

/**
 * Reads the values that the operation sorts by, or compares with "greater" or "less". Throws DamagedValueError if one
 * of them is damaged beyond repair.
 *
 * Also reads the old value of a put with `ignore_value`, but does not throw if that value is beyond repair.
 */
export function* prefetchRequiredValues(machine: StateReader, operation: KvOperation): Steps<void> {
  if (operation.kind === "range" && operation.sortBy === "value")
    yield* prefetchRangeValues(machine, operation.range, operation.revision);
  if (operation.kind === "put" && operation.value === null)
    yield* prefetchForIgnoreValuePut(machine, operation.key);
  if (operation.kind !== "transaction") return;
  for (const { range } of operation.compare.filter(isValueOrderComparison))
    yield* prefetchRangeValues(machine, range, 0);
  for (const inner of [...operation.success, ...operation.failure])
    yield* prefetchRequiredValues(machine, inner);
}

function* prefetchForIgnoreValuePut({ store }: StateReader, key: ByteString): Steps<void> {
  try {
    yield* retryAfterRepair(() => {
      const version = store.get(key);
      if (version !== null) store.verifyValue(version);
    });
  } catch (error) {
    if (!(error instanceof DamagedValueError) || error.intactCopySearchState !== "lost") throw error;
  }
}

function isValueOrderComparison({ field, relation }: TxnComparison): boolean {
  return field === "value" && (relation === "greater" || relation === "less");
}

function* prefetchRangeValues({ store }: StateReader, range: KeyRange, wanted: Revision): Steps<void> {
  if (revisionRefusal(store, wanted) !== null) return;
  const revision = wanted > 0 ? wanted : store.revision;
  const pace = store.newWorkBudget();
  const unpin = store.pin(revision);
  try {
    for (const version of store.versionsAt(range, revision)) {
      if (version !== null) yield* readWithoutBlocking(() => store.verifyValue(version));
      if (pace.chargeAndCheckExhausted(1 + (version?.valueLength ?? 0) / BYTES_PER_WORK_UNIT)) yield;
    }
  } finally {
    unpin();
  }
}

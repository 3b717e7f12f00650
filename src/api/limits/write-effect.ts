/**
 * Predicts how a write would change the quota usage of a prefix, based on this member's applied state. The prediction
 * reads no stored values, except those that a transaction compares.
 */
import type { ByteString } from "../../base/byte-string.ts";
import type { Command } from "../../engine/kv/commands/command.ts";
import { DamagedValueError } from "../../engine/kv/damaged-values.ts";
import { prefixKeyRange, type KeyRange } from "../../engine/kv/key-range.ts";
import type { QuotaKind } from "../../engine/kv/limits.ts";
import type { StoreReader } from "../../engine/kv/store/store-reader.ts";
import { operationsThatWouldRun } from "../../engine/kv/txn/transaction-run.ts";
import type { KvOperation } from "../../engine/kv/txn/transaction.ts";
import { possiblePuts } from "../../engine/kv/commands/declarations.ts";

/** To predict how much quota a deletion frees, at most this many keys are scanned. Scanning more would stall the leader. */
const MAX_KEYS_SCANNED_FOR_FREED_QUOTA = 10_000;
/** The most steps spent predicting which branch a transaction takes. Beyond that, both branches count against the quota. */
const MAX_STEPS_TO_PREDICT_TXN_BRANCH = 4;

export type QuotaUsageDelta = Record<QuotaKind, number>;

export interface WriteEffect {
  /** Maps each key that is put to the size of that key plus its value. */
  readonly writtenBytesByKey: Map<ByteString, number>;
  readonly deletedRanges: KeyRange[];
  readonly comparedRanges: KeyRange[];
}

/** Returns every key that a command may put, delete or compare, whichever transaction branches run. */
export function writeEffectOfAllTxnBranches(command: Command): WriteEffect {
  if (command.kind === "operation") return collectWriteEffect([command.operation]);
  const effect = collectWriteEffect([]);
  for (const put of possiblePuts(command)) {
    const value = put.valueBytes ?? put.value;
    if (value !== null) effect.writtenBytesByKey.set(put.key, put.key.length + value.length);
  }
  return effect;
}

/**
 * Returns the effect that a command would have now. For a transaction, the comparisons are evaluated to predict which
 * branches run.
 */
export function effectIfAppliedNow(store: StoreReader, command: Command, possible: WriteEffect): WriteEffect {
  if (command.kind !== "operation" || command.operation.kind !== "transaction") return possible;
  const run = {
    store,
    workBudget: store.newWorkBudget(),
    readRevision: store.revision,
    maxResultKeys: Infinity,
  };
  const steps = operationsThatWouldRun(run, command.operation);
  try {
    for (let count = 0; count < MAX_STEPS_TO_PREDICT_TXN_BRANCH; count++) {
      const step = steps.next();
      if (step.done === true) return collectWriteEffect(step.value);
    }
  } catch (error) {
    if (!(error instanceof DamagedValueError)) throw error;
  }
  // The branch could not be predicted, so assume the worst case: no key is deleted and no value shrinks.
  const puts = Array.from(
    possible.writtenBytesByKey,
    ([key, bytes]) => [key, Math.max(bytes, storedKeyValueBytes(store, key))] as const,
  );
  return { ...possible, writtenBytesByKey: new Map(puts), deletedRanges: [] };
}

function collectWriteEffect(
  operations: readonly KvOperation[],
  effect: WriteEffect = { writtenBytesByKey: new Map(), deletedRanges: [], comparedRanges: [] },
): WriteEffect {
  for (const operation of operations) {
    if (operation.kind === "delete") effect.deletedRanges.push(operation.range);
    else if (operation.kind === "put" && operation.value !== null) {
      const { key, value } = operation;
      effect.writtenBytesByKey.set(
        key,
        Math.max(effect.writtenBytesByKey.get(key) ?? 0, key.length + value.length),
      );
    } else if (operation.kind === "transaction") {
      for (const { range } of operation.compare) effect.comparedRanges.push(range);
      collectWriteEffect([...operation.success, ...operation.failure], effect);
    }
  }
  return effect;
}

/** Returns the keys and bytes that the puts add under a prefix. A put that shrinks a value counts as zero. */
export function quotaUsageAddedByPuts(
  store: StoreReader,
  prefix: ByteString,
  puts: WriteEffect["writtenBytesByKey"],
  sum: QuotaUsageDelta = { keys: 0, bytes: 0 },
): QuotaUsageDelta {
  for (const [key, bytes] of puts) {
    if (!key.startsWith(prefix)) continue;
    const present = storedKeyValueBytes(store, key);
    sum.keys += Number(present === 0);
    sum.bytes += Math.max(0, bytes - present);
  }
  return sum;
}

/** Returns the keys and bytes that the puts would add under a prefix if none of their keys existed. */
export function growthIfAllKeysNew(prefix: ByteString, effects: readonly WriteEffect[]): QuotaUsageDelta {
  const puts = effects
    .flatMap((effect) => [...effect.writtenBytesByKey])
    .filter(([key]) => key.startsWith(prefix));
  return { keys: puts.length, bytes: puts.reduce((sum, [, bytes]) => sum + bytes, 0) };
}

/** Returns the keys and bytes that a write adds under a prefix, minus those that it frees. */
export function netQuotaUsageChange(
  store: StoreReader,
  prefix: ByteString,
  { writtenBytesByKey, deletedRanges }: WriteEffect,
): QuotaUsageDelta {
  const after = new Map(writtenBytesByKey);
  const within = prefixKeyRange(prefix);
  let left = MAX_KEYS_SCANNED_FOR_FREED_QUOTA;
  for (const range of deletedRanges) {
    const start = range.start > within.start ? range.start : within.start;
    const end =
      range.end === null || (within.end !== null && within.end < range.end) ? within.end : range.end;
    if (end !== null && end <= start) continue;
    for (const version of store.versionsAt({ start, end }, store.revision)) {
      if (version !== null && !after.has(version.key)) after.set(version.key, 0);
      if (--left <= 0) break;
    }
  }
  const sum = { keys: 0, bytes: 0 };
  for (const [key, bytes] of after) {
    if (!key.startsWith(prefix)) continue;
    const present = storedKeyValueBytes(store, key);
    sum.keys += Number(bytes > 0) - Number(present > 0);
    sum.bytes += bytes - present;
  }
  return sum;
}

/** Returns the total size of a key and its value, or 0 if the key does not exist. An existing key always has a size above 0. */
function storedKeyValueBytes(store: StoreReader, key: ByteString): number {
  const id = store.versionIdAt(key, store.revision);
  return id === null ? 0 : key.length + store.numericField(id, "valueLength");
}

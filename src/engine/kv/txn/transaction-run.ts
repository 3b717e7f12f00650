/**
 * Runs a transaction in three phases, so that a refused transaction changes nothing:
 *
 *   1. Evaluate the comparisons, including nested ones, against the store as it was before the transaction.
 *   2. Validate the operations of the chosen branches.
 *   3. Execute those operations in order. A range sees the changes of earlier operations.
 */
import { requireDefined, unreachable } from "../../../base/assert.ts";
import { byteStringOf, type ByteRange, type ByteString } from "../../../base/byte-string.ts";
import { onlyKeyOf } from "../key-range.ts";
import { NO_LEASE, type KeyVersionWithValue, type Revision } from "../key-version.ts";
import { exceedsLegacyResultLimit } from "../legacy/result-size.ts";
import {
  shouldDeferReadingRange,
  lazyRangeResult,
  readSingleKey,
  readRange,
  revisionRefusal,
} from "./range-read.ts";
import { BYTES_PER_WORK_UNIT, type WorkBudget, type Steps } from "../steps.ts";
import { DamagedValueError, isIntactCopy } from "../damaged-values.ts";
import type { FillerForLostValue } from "../store/segment-set.ts";
import type { StoreReader, VersionId } from "../store/store-reader.ts";
import { ColdValueError, NonBlockingReads } from "../cold-values.ts";
import { compareValue } from "../store/stored-version.ts";
import { VersionList } from "../store/version-list.ts";
import type {
  TxnComparison,
  DeleteOperation,
  KvOperation,
  OperationResult,
  PutOperation,
  PutResult,
  RangeOperation,
  RangeResult,
  TxnOperation,
  TransactionRefusal,
  TxnOperationResult,
} from "./transaction.ts";
import type { StoreWriter } from "../store/writing/store-writer.ts";

export interface TxnContext {
  readonly store: StoreReader;
  /** The store's writer, which is absent for a read-only transaction. */
  readonly writer?: StoreWriter;
  readonly workBudget: WorkBudget;
  /** The revision to read at. It is pinned for a read-only transaction, and Infinity while a log entry is applied. */
  readonly readRevision: Revision;
  /** The maximum number of keys in the result. If null, the result is limited to LEGACY_MAX_RESULT_BYTES instead. */
  readonly maxResultKeys: number | null;
}

export type TransactionOutcome =
  | { readonly kind: "done"; readonly result: TxnOperationResult }
  | { readonly kind: "refused"; readonly why: TransactionRefusal };

/** What remains of a transaction after its comparisons have been evaluated: the success branch or the failure branch. */
interface ChosenBranch {
  readonly kind: "decided";
  readonly succeeded: boolean;
  readonly operations: readonly OperationInChosenBranch[];
}

type NonTxnOperation = Exclude<KvOperation, TxnOperation>;
type OperationInChosenBranch = NonTxnOperation | ChosenBranch;

/** Runs a transaction. Its changes go into the next revision, and the caller must `commit` them. */
export function* runTransaction(run: TxnContext, transaction: TxnOperation): Steps<TransactionOutcome> {
  const { store, maxResultKeys } = run;
  const decided = yield* chooseBranch(run, transaction);
  const readable = {
    revision: Math.min(run.readRevision, store.revision),
    compactedRevision: store.compactedRevision,
  };
  const operations = flattenOperations(decided, []);
  for (const operation of operations) {
    const why =
      operation.kind === "range"
        ? revisionRefusal(readable, operation.revision)
        : findRefusalReason(store, operation);
    if (why !== null) return { kind: "refused", why };
  }
  const isTooLarge =
    maxResultKeys === null
      ? exceedsLegacyResultLimit(store, operations)
      : maxResultKeys < Infinity &&
        operations.some(mayReturnManyKeys) &&
        (yield* countResultKeys(run, operations)) > maxResultKeys;
  if (isTooLarge) return { kind: "refused", why: "resultTooLarge" };
  if (operations.length > 1) store.operationCounts.multiOperationTxnCount += 1;
  for (const { kind } of operations) if (kind === "range") store.operationCounts.rangeReads += 1;
  return { kind: "done", result: yield* executeBranch(run, decided, operations) };
}

/** Evaluates a transaction's comparisons, and returns the operations that would run. Does not change the store. */
export function* operationsThatWouldRun(
  run: TxnContext,
  transaction: TxnOperation,
): Steps<readonly NonTxnOperation[]> {
  return flattenOperations(yield* chooseBranch(run, transaction), []);
}

/** Returns the oldest revision that any range in the operation explicitly requests, or Infinity if none does. */
export function oldestRequestedRevision(operation: KvOperation): Revision {
  if (operation.kind === "range") return operation.revision > 0 ? operation.revision : Infinity;
  if (operation.kind !== "transaction") return Infinity;
  const older = (oldest: Revision, each: KvOperation): Revision =>
    Math.min(oldest, oldestRequestedRevision(each));
  return operation.failure.reduce(older, operation.success.reduce(older, Infinity));
}

function* chooseBranch(run: TxnContext, { compare, success, failure }: TxnOperation): Steps<ChosenBranch> {
  let succeeded = true;
  for (const comparison of compare) {
    const key = onlyKeyOf(comparison.range);
    if (key === null) succeeded = yield* comparisonHoldsForRange(run, comparison);
    else {
      const version = run.store.getAtRevision(key, run.readRevision);
      succeeded =
        comparison.field === "value"
          ? yield* valueComparisonHolds(run, version, comparison)
          : comparisonHolds(version, comparison);
      if (run.workBudget.chargeAndCheckExhausted(comparisonCost(version, comparison))) yield;
    }
    if (!succeeded) break;
  }
  const operations: OperationInChosenBranch[] = [];
  for (const operation of succeeded ? success : failure) {
    operations.push(operation.kind === "transaction" ? yield* chooseBranch(run, operation) : operation);
  }
  return { kind: "decided", succeeded, operations };
}

function* comparisonHoldsForRange(run: TxnContext, comparison: TxnComparison): Steps<boolean> {
  const { store, readRevision, workBudget } = run;
  let isEmpty = true;
  for (const version of store.versionsAt(comparison.range, readRevision)) {
    if (version !== null) {
      const isMatch =
        comparison.field === "value"
          ? yield* valueComparisonHolds(run, version, comparison)
          : comparisonHolds(version, comparison);
      if (!isMatch) return false;
    }
    isEmpty &&= version === null;
    if (workBudget.chargeAndCheckExhausted(comparisonCost(version, comparison))) yield;
  }
  return !isEmpty || comparisonHolds(null, comparison);
}

/**
 * Evaluates a value comparison, and waits for a repair if the stored value is damaged. If no member has an intact copy,
 * write transactions have a fallback for "equal" and "notEqual": they compare the operand's length and checksum with
 * the stored ones.
 */
function* valueComparisonHolds(
  run: TxnContext,
  version: KeyVersionWithValue | null,
  comparison: TxnComparison,
): Steps<boolean> {
  const { relation, operand } = comparison;
  const reads = run.writer === undefined ? new NonBlockingReads() : null;
  for (;;) {
    try {
      return reads === null
        ? comparisonHolds(version, comparison)
        : reads.run(comparisonHolds, version, comparison);
    } catch (error) {
      const isLost = error instanceof DamagedValueError && error.hasIntactCopySearchFailed;
      if (isLost && run.writer !== undefined && (relation === "equal" || relation === "notEqual"))
        return (
          isIntactCopy(
            error.identity,
            Buffer.from(byteStringOf(operand as ByteString | ByteRange), "latin1"),
          ) ===
          (relation === "equal")
        );
      yield error instanceof ColdValueError ? error : rethrowUnlessAwaitingRepair(run, error);
    }
  }
}

/**
 * Decides whether a transaction can wait for a damaged value to be repaired. If so, returns `error` for the caller to
 * yield. If not, rethrows it.
 *
 * A write transaction waits even after the search for an intact copy of the value has failed. If the transaction failed
 * on only this member, the members would diverge.
 */
function rethrowUnlessAwaitingRepair({ writer }: TxnContext, error: unknown): DamagedValueError {
  if (
    error instanceof DamagedValueError &&
    (error.isRepairStillPossible || (writer !== undefined && error.hasIntactCopySearchFailed))
  )
    return error;
  throw error;
}

/** Returns the work of a comparison in units of one key read, which `WorkBudget` uses to decide when to yield. */
function comparisonCost(version: KeyVersionWithValue | null, { field }: TxnComparison): number {
  return field === "value" && version !== null ? 1 + version.valueLength / BYTES_PER_WORK_UNIT : 1;
}

function comparisonHolds(
  version: KeyVersionWithValue | null,
  { field, relation, operand }: TxnComparison,
): boolean {
  if (version === null && field === "value") return false;
  if (version === null || field !== "value")
    return satisfiesRelation(
      version?.[field] ?? (field === "lease" ? NO_LEASE : 0),
      relation,
      operand as number | bigint,
    );
  const other = operand as ByteString | ByteRange;
  const asksOrder = relation === "less" || relation === "greater";
  if (!asksOrder && version.valueLength !== other.length) return relation === "notEqual";
  return typeof other === "string"
    ? satisfiesRelation(version.value, relation, other)
    : satisfiesRelation(compareValue(version, other), relation, 0);
}

function satisfiesRelation<T extends number | bigint | ByteString>(
  value: T,
  relation: TxnComparison["relation"],
  operand: T,
): boolean {
  switch (relation) {
    case "equal":
      return value === operand;
    case "notEqual":
      return value !== operand;
    case "greater":
      return value > operand;
    case "less":
      return value < operand;
    default:
      return unreachable(relation);
  }
}

function flattenOperations({ operations }: ChosenBranch, found: NonTxnOperation[]): NonTxnOperation[] {
  for (const operation of operations) {
    if (operation.kind === "decided") flattenOperations(operation, found);
    else found.push(operation);
  }
  return found;
}

function findRefusalReason(
  store: StoreReader,
  operation: PutOperation | DeleteOperation,
): TransactionRefusal | null {
  if (operation.kind === "delete") return null;
  const { key, value, lease } = operation;
  if (lease !== null && lease !== NO_LEASE && !store.leases.has(lease)) return "leaseNotFound";
  return (value === null || lease === null) && store.get(key) === null ? "keyNotFound" : null;
}

function mayReturnManyKeys(operation: NonTxnOperation): boolean {
  if (operation.kind === "put" || onlyKeyOf(operation.range) !== null) return false;
  return operation.kind === "range" ? !operation.countOnly : operation.wantsFormer;
}

/**
 * Returns an upper bound on the keys that the transaction's ranges return, counted before it changes the store.
 * Single-key operations are not counted.
 */
function* countResultKeys(
  { store, readRevision, workBudget }: TxnContext,
  operations: readonly NonTxnOperation[],
): Steps<number> {
  let sum = 0;
  for (const operation of operations) {
    if (operation.kind === "put" || !mayReturnManyKeys(operation)) continue;
    const isRange = operation.kind === "range";
    const at =
      isRange && operation.revision > 0 ? operation.revision : Math.min(readRevision, store.revision);
    const count = yield* store.countKeysAt(operation.range, at, workBudget);
    sum += isRange && operation.limit > 0 ? Math.min(count, operation.limit) : count;
  }
  return sum;
}

/** Executes the chosen branch. `all` lists the operations of the outermost transaction, flattened. */
function* executeBranch(
  run: TxnContext,
  { succeeded, operations }: ChosenBranch,
  all: readonly NonTxnOperation[],
): Steps<TxnOperationResult> {
  const { store, writer, workBudget, readRevision } = run;
  const results: OperationResult[] = [];
  for (const operation of operations) {
    if (operation.kind === "decided") results.push(yield* executeBranch(run, operation, all));
    else if (operation.kind === "put") {
      const value = operation.value ?? (yield* readCurrentValue(store, operation));
      results.push(put(store, requireWriter(run), operation, value));
      // Puts with `ignore_value` rewrite the old value, so a small request can buffer a lot of data. Yield so that the
      // data can be flushed to disk.
      if (operation.value === null && workBudget.chargeAndCheckExhausted(value.length / BYTES_PER_WORK_UNIT))
        yield;
    } else if (operation.kind === "delete") {
      const former: VersionId[] = [];
      let count = 0;
      const deleted = (id: VersionId): void => {
        count += 1;
        if (operation.wantsFormer) former.push(id);
      };
      const [{ range }, changed] = [operation, requireWriter(run)];
      if (!changed.tryDeleteSingleKeyOrEmptyRange(range, deleted))
        yield* changed.deleteRange(range, workBudget, deleted);
      results.push({
        kind: "delete",
        revision: changed.revisionIfCommitted,
        count,
        previousVersions: new VersionList(store, former),
      });
    } else if (operation.sortBy === "value" && writer !== undefined)
      results.push(yield* readSortedByValue(run, operation));
    else {
      const present = writer?.revisionIfCommitted ?? readRevision;
      results.push(
        readSingleKey(store, operation, present) ?? (yield* executeRange(run, operation, present, all)),
      );
    }
    if (workBudget.chargeAndCheckExhausted(4)) yield;
  }
  return { kind: "transaction", succeeded, results };
}

/**
 * Reads a range. A write transaction blocks later log entries while it runs, so it defers reading a long range until
 * the response is sent (`lazyRangeResult`). It cannot defer the read if one of its own later writes could change the
 * result.
 */
function executeRange(
  { store, writer, workBudget }: TxnContext,
  operation: RangeOperation,
  present: Revision,
  all: readonly NonTxnOperation[],
): Steps<RangeResult> {
  const isFinal = (): boolean =>
    operation.revision > 0 ||
    present === store.revision ||
    all.findLastIndex(({ kind }) => kind !== "range") < all.indexOf(operation);
  return writer !== undefined && shouldDeferReadingRange(store, operation) && isFinal()
    ? lazyRangeResult(store, operation, present, workBudget)
    : readRange(store, operation, present, workBudget);
}

function requireWriter({ writer }: TxnContext): StoreWriter {
  return requireDefined(writer, "only an entry of the log changes the store");
}

function* readSortedByValue(run: TxnContext, operation: RangeOperation): Steps<OperationResult> {
  for (;;) {
    try {
      return yield* readRange(run.store, operation, requireWriter(run).revisionIfCommitted, run.workBudget);
    } catch (error) {
      if (error instanceof DamagedValueError && error.mayApplyLogWithoutRepair) {
        // A value in the range is lost, so the range cannot be sorted by value. The transaction's writes must still
        // apply, so continue with the whole range in key order. That result includes the lost value, so encoding it
        // will fail. The client gets an error instead of wrongly ordered keys.
        const unsorted: RangeOperation = { ...operation, sortBy: "key", limit: 0, keysOnly: false };
        return yield* readRange(run.store, unsorted, requireWriter(run).revisionIfCommitted, run.workBudget);
      }
      yield rethrowUnlessAwaitingRepair(run, error);
    }
  }
}

/**
 * Returns the current value for a put with `ignore_value`. If the value is damaged, waits for its repair. If it is lost
 * for good, returns zeros of the same length, marked as `lost`.
 */
function* readCurrentValue(store: StoreReader, { key }: PutOperation): Steps<ByteRange | FillerForLostValue> {
  for (;;) {
    const version = store.getAtRevision(key, Infinity);
    const bytes = Buffer.allocUnsafe(version?.valueLength ?? 0);
    try {
      version?.readValue(bytes, 0, true);
      return { bytes, start: 0, length: bytes.length };
    } catch (error) {
      if (!(error instanceof DamagedValueError) || error.intactCopySearchState === "abandoned") throw error;
      if (error.intactCopySearchState === "lost")
        return { bytes: bytes.fill(0), start: 0, length: bytes.length, lost: error };
      yield error;
    }
  }
}

function put(
  store: StoreReader,
  writer: StoreWriter,
  { key, lease, wantsFormer }: PutOperation,
  value: ByteString | ByteRange | FillerForLostValue,
): PutResult {
  const former = wantsFormer || lease === null ? store.getAtRevision(key, Infinity) : null;
  writer.put(key, value, lease ?? former?.lease ?? NO_LEASE);
  const ids = wantsFormer && former !== null ? [former.id] : [];
  return {
    kind: "put",
    revision: writer.revisionIfCommitted,
    previousVersions: new VersionList(store, ids),
  };
}

import { unreachable } from "../../../base/assert.ts";
import { binarySearchFirst } from "../../../base/bisect.ts";
import type { ByteString } from "../../../base/byte-string.ts";
import { isEmptyRange, onlyKeyOf, type KeyRange } from "../../../engine/kv/key-range.ts";
import {
  isTransaction,
  putsOf,
  type KvOperation,
  type TxnOperation,
} from "../../../engine/kv/txn/transaction.ts";
import { etcdError } from "../../../net/wire/etcd-errors.ts";
import {
  DEFAULT_REQUEST_LIMITS,
  maxOperationsWithNesting,
  type RequestLimits,
} from "../../../net/requests/request-limits.ts";

/**
 * Returns how many of a transaction's range scans may cover one key. There is a limit because each scan blocks later
 * writes, and runs again whenever the log is replayed. Only a nested transaction can exceed the limit: a flat one has
 * three lists (compare, success and failure) of at most `maxOperations` items each.
 */
export function maxRangeScansCoveringOneKey({ maxOperations }: RequestLimits): number {
  return 3 * Math.max(maxOperations, DEFAULT_REQUEST_LIMITS.maxOperations);
}

/**
 * Throws GrpcError if a transaction has too many operations, could put a key twice, or could both put and delete a key.
 * Deleting a key twice is allowed. As in etcd, a deletion may follow a put of its key in two cases: each is in an inner
 * transaction of its own, or the deleted range has no end. Returns whether the transaction has such a pair.
 */
export function checkOpCountAndDuplicateKeys(
  { success, failure }: TxnOperation,
  limits: RequestLimits = DEFAULT_REQUEST_LIMITS,
): { readonly deletesOwnPut: boolean } {
  if (countOperations(success) + countOperations(failure) > maxOperationsWithNesting(limits)) {
    throw etcdError("too many operations in txn request");
  }
  if (isTriviallyConflictFree(success) && isTriviallyConflictFree(failure)) return { deletesOwnPut: false };
  const keys = [...success, ...failure]
    .flatMap(putsOf)
    .map(({ key }) => key)
    .toSorted();
  const rankOf: FindIndexInSortedPuts = (key) =>
    binarySearchFirst(0, keys.length, (at) => (keys[at] ?? "") >= key);
  const branches = [success, failure].map((branch) => buildWriteSetOrThrowOnConflict(branch, rankOf));
  return { deletesOwnPut: branches.some(({ deletesOwnPut }) => deletesOwnPut) };
}

/** Throws GrpcError if more than `maxScans` of the ranges that a transaction scans overlap at one key. */
export function throwIfTooManyScansCoverOneKey(
  transaction: TxnOperation,
  maxScans: number = maxRangeScansCoveringOneKey(DEFAULT_REQUEST_LIMITS),
): void {
  const { compare, success, failure } = transaction;
  const hasNoInner = !success.some(isTransaction) && !failure.some(isTransaction);
  if (hasNoInner && compare.length + success.length + failure.length <= maxScans) return;
  const ranges = scannedRanges(transaction).filter((range) => !isEmptyRange(range));
  const starts = ranges.map(({ start }) => start).toSorted();
  const ends = ranges.flatMap(({ end }) => end ?? []).toSorted();
  for (const [at, start] of starts.entries()) {
    const ended = binarySearchFirst(0, ends.length, (end) => (ends[end] ?? "") > start);
    if (at + 1 - ended > maxScans) throw etcdError("too many operations in txn request");
  }
}

/** Returns the key ranges that an operation must scan: those that may contain several keys, and those read at a past revision. */
function scannedRanges(operation: KvOperation): readonly KeyRange[] {
  if (operation.kind === "put") return [];
  if (operation.kind === "transaction") {
    const compared = operation.compare.map(({ range }) => range).filter((range) => onlyKeyOf(range) === null);
    return [...compared, ...[...operation.success, ...operation.failure].flatMap(scannedRanges)];
  }
  const isOld = operation.kind === "range" && operation.revision > 0;
  return isOld || onlyKeyOf(operation.range) === null ? [operation.range] : [];
}

export function hasConditionOnKeyRange(operation: KvOperation): boolean {
  if (operation.kind !== "transaction") return false;
  const { compare, success, failure } = operation;
  return (
    compare.some(({ range }) => onlyKeyOf(range) === null) ||
    success.some(hasConditionOnKeyRange) ||
    failure.some(hasConditionOnKeyRange)
  );
}

/**
 * Returns true if a branch clearly modifies no key twice: it puts no key, or changes only distinct single keys. This
 * fast path avoids sorting the keys.
 */
function isTriviallyConflictFree(operations: readonly KvOperation[]): boolean {
  for (const each of operations)
    if (
      each.kind === "transaction" &&
      !(isTriviallyConflictFree(each.success) && isTriviallyConflictFree(each.failure))
    )
      return false;
  if (operations.length <= 1) return true;
  const putBy = new Map<ByteString, number>();
  const deleted: (ByteString | null)[] = [];
  const isFree = (operation: KvOperation, at: number): boolean => {
    if (operation.kind === "transaction")
      return (
        operation.success.every((each) => isFree(each, at)) &&
        operation.failure.every((each) => isFree(each, at))
      );
    if (operation.kind === "delete") deleted.push(onlyKeyOf(operation.range));
    return operation.kind !== "put" || putBy.getOrInsert(operation.key, at) === at;
  };
  return (
    operations.every(isFree) && (putBy.size === 0 || deleted.every((key) => key !== null && !putBy.has(key)))
  );
}

function countOperations(operations: readonly KvOperation[]): number {
  let count = operations.length;
  for (const operation of operations) {
    if (operation.kind === "transaction")
      count += countOperations(operation.success) + countOperations(operation.failure);
  }
  return count;
}

/**
 * Returns a key's rank, which is its position among the sorted keys that the transaction puts. Ranks are quicker to
 * compare than long keys.
 */
type FindIndexInSortedPuts = (key: ByteString) => number;

interface RangeInSortedPuts {
  readonly start: number;
  readonly end: number;
}

interface WriteSet {
  /**
   * The keys that these operations put. Each key is stored as its rank: its index in the sorted list of all keys that
   * the transaction puts. The ranks are ascending and unique.
   */
  readonly indexesOfPutKeys: readonly number[];
  readonly deletedRangesInSortedPuts: readonly RangeInSortedPuts[];
  readonly deletesOwnPut: boolean;
}

/**
 * Returns the keys that the operations put and delete. Throws GrpcError if one operation puts a key that another one
 * puts, or deletes where etcd forbids it.
 */
function buildWriteSetOrThrowOnConflict(
  operations: readonly KvOperation[],
  rankOf: FindIndexInSortedPuts,
): WriteSet {
  const all = operations.map((operation) => operationWriteSet(operation, rankOf));
  const positionByPutKey = new Map<number, number>();
  for (const [at, { indexesOfPutKeys }] of all.entries()) {
    for (const rank of indexesOfPutKeys)
      if (positionByPutKey.getOrInsert(rank, at) !== at)
        throw etcdError("duplicate key given in txn request");
  }
  const puts = [...positionByPutKey.keys()].toSorted((a, b) => a - b);
  const positionOf = (rank: number): number => positionByPutKey.get(rank) ?? 0;
  const isInner = (at: number): boolean => operations[at]?.kind === "transaction";
  const outerPuts = puts.filter((rank) => !isInner(positionOf(rank)));
  // A put that precedes one deletion also precedes all later ones, so the order of each put is checked only once.
  const uncheckedPuts = [...puts];
  let deletesOwnPut = all.some((each) => each.deletesOwnPut);
  for (const [at, { indexesOfPutKeys: own, deletedRangesInSortedPuts }] of all.entries()) {
    for (const range of deletedRangesInSortedPuts) {
      if (countPutsInRange(puts, range) === countPutsInRange(own, range)) continue;
      deletesOwnPut = true;
      const mayFollow = range.end === Infinity || (isInner(at) && countPutsInRange(outerPuts, range) === 0);
      const first = countPutsBefore(uncheckedPuts, range.start);
      const deleted = uncheckedPuts.splice(first, countPutsInRange(uncheckedPuts, range));
      if (!mayFollow || deleted.some((rank) => positionOf(rank) > at))
        throw etcdError("duplicate key given in txn request");
    }
  }
  return {
    indexesOfPutKeys: puts,
    deletedRangesInSortedPuts: all.flatMap(({ deletedRangesInSortedPuts }) => deletedRangesInSortedPuts),
    deletesOwnPut,
  };
}

function countPutsInRange(ranks: WriteSet["indexesOfPutKeys"], { start, end }: RangeInSortedPuts): number {
  return Math.max(0, countPutsBefore(ranks, end) - countPutsBefore(ranks, start));
}

function countPutsBefore(ranks: WriteSet["indexesOfPutKeys"], limit: number): number {
  return binarySearchFirst(0, ranks.length, (at) => (ranks[at] ?? 0) >= limit);
}

function operationWriteSet(operation: KvOperation, rankOf: FindIndexInSortedPuts): WriteSet {
  switch (operation.kind) {
    case "put":
      return {
        indexesOfPutKeys: [rankOf(operation.key)],
        deletedRangesInSortedPuts: [],
        deletesOwnPut: false,
      };
    case "delete": {
      const { start, end } = operation.range;
      return {
        indexesOfPutKeys: [],
        deletedRangesInSortedPuts: [{ start: rankOf(start), end: end === null ? Infinity : rankOf(end) }],
        deletesOwnPut: false,
      };
    }
    case "range":
      return { indexesOfPutKeys: [], deletedRangesInSortedPuts: [], deletesOwnPut: false };
    case "transaction": {
      // Check each branch separately. Only one of them runs, so a key that appears in both is no conflict.
      const [success, failure] = [
        buildWriteSetOrThrowOnConflict(operation.success, rankOf),
        buildWriteSetOrThrowOnConflict(operation.failure, rankOf),
      ];
      return {
        indexesOfPutKeys: [...new Set([...success.indexesOfPutKeys, ...failure.indexesOfPutKeys])].toSorted(
          (a, b) => a - b,
        ),
        deletedRangesInSortedPuts: [
          ...success.deletedRangesInSortedPuts,
          ...failure.deletedRangesInSortedPuts,
        ],
        deletesOwnPut: success.deletesOwnPut || failure.deletesOwnPut,
      };
    }
    default:
      return unreachable(operation);
  }
}

import { unreachable } from "../../../base/assert.ts";
import { firstWhere } from "../../../base/bisect.ts";
import type { ByteString } from "../../../base/byte-string.ts";
import { isEmptyRange, onlyKeyOf, type KeyRange } from "../../../engine/kv/key-range.ts";
import { isTransaction, type KvOperation, type TxnOperation } from "../../../engine/kv/txn/transaction.ts";
import { etcdError } from "../../../net/wire/etcd-errors.ts";
import {
  DEFAULT_REQUEST_LIMITS,
  maxTotalOperations,
  type RequestLimits,
} from "../../../net/requests/request-limits.ts";

/**
 * Returns how often a transaction may scan one key: as often as a transaction without nesting could. Scans block later
 * writes, and are repeated when the log is replayed.
 */
export function maxScansOf({ maxOperations }: RequestLimits): number {
  return 3 * Math.max(maxOperations, DEFAULT_REQUEST_LIMITS.maxOperations);
}

/** Throws GrpcError if a transaction has too many operations or may modify a key twice. Deleting a key twice is allowed. */
export function checkChanges(
  { success, failure }: TxnOperation,
  limits: RequestLimits = DEFAULT_REQUEST_LIMITS,
): void {
  if (countOf(success) + countOf(failure) > maxTotalOperations(limits)) {
    throw etcdError("too many operations in txn request");
  }
  if (cannotConflict(success) && cannotConflict(failure)) return;
  const keys = [...success, ...failure].flatMap(putKeysOf).toSorted();
  const rankOf: RankOf = (key) => firstWhere(0, keys.length, (at) => (keys[at] ?? "") >= key);
  changesOf(success, rankOf);
  changesOf(failure, rankOf);
}

/** Refuses a transaction that may scan a key too often. Throws GrpcError. */
export function checkOverlap(
  transaction: TxnOperation,
  maxScans: number = maxScansOf(DEFAULT_REQUEST_LIMITS),
): void {
  const { compare, success, failure } = transaction;
  const hasNoInner = !success.some(isTransaction) && !failure.some(isTransaction);
  if (hasNoInner && compare.length + success.length + failure.length <= maxScans) return;
  const ranges = scansOf(transaction).filter((range) => !isEmptyRange(range));
  const starts = ranges.map(({ start }) => start).toSorted();
  const ends = ranges.flatMap(({ end }) => end ?? []).toSorted();
  for (const [at, start] of starts.entries()) {
    const ended = firstWhere(0, ends.length, (end) => (ends[end] ?? "") > start);
    if (at + 1 - ended > maxScans) throw etcdError("too many operations in txn request");
  }
}

/** Returns the key ranges that an operation must scan: those that may contain several keys, and those read at a past revision. */
function scansOf(operation: KvOperation): readonly KeyRange[] {
  if (operation.kind === "put") return [];
  if (operation.kind === "transaction") {
    const compared = operation.compare.map(({ range }) => range).filter((range) => onlyKeyOf(range) === null);
    return [...compared, ...[...operation.success, ...operation.failure].flatMap(scansOf)];
  }
  const isOld = operation.kind === "range" && operation.revision > 0;
  return isOld || onlyKeyOf(operation.range) === null ? [operation.range] : [];
}

export function comparesRanges(operation: KvOperation): boolean {
  if (operation.kind !== "transaction") return false;
  const { compare, success, failure } = operation;
  return (
    compare.some(({ range }) => onlyKeyOf(range) === null) ||
    success.some(comparesRanges) ||
    failure.some(comparesRanges)
  );
}

/**
 * Returns true if a branch clearly modifies no key twice: it puts no key, or changes only distinct single keys. This
 * fast path avoids sorting the keys.
 */
function cannotConflict(operations: readonly KvOperation[]): boolean {
  for (const each of operations)
    if (each.kind === "transaction" && !(cannotConflict(each.success) && cannotConflict(each.failure)))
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

function countOf(operations: readonly KvOperation[]): number {
  let count = operations.length;
  for (const operation of operations) {
    if (operation.kind === "transaction") count += countOf(operation.success) + countOf(operation.failure);
  }
  return count;
}

function putKeysOf(operation: KvOperation): readonly ByteString[] {
  if (operation.kind === "transaction")
    return [...operation.success, ...operation.failure].flatMap(putKeysOf);
  return operation.kind === "put" ? [operation.key] : [];
}

/**
 * Returns a key's rank, which is its position among the sorted keys that the transaction puts. Ranks are quicker to
 * compare than long keys.
 */
type RankOf = (key: ByteString) => number;

interface RankRange {
  readonly start: number;
  readonly end: number;
}

interface Changes {
  /** The ranks of the keys that are put, sorted and without duplicates. */
  readonly puts: readonly number[];
  readonly deletes: readonly RankRange[];
}

/**
 * Returns the keys that the operations put and delete. Throws GrpcError if one operation puts a key that another one
 * puts or deletes.
 */
function changesOf(operations: readonly KvOperation[], rankOf: RankOf): Changes {
  const all = operations.map((operation) => changesOfOne(operation, rankOf));
  const putBy = new Map<number, Changes>();
  for (const changes of all) {
    for (const rank of changes.puts) {
      if ((putBy.get(rank) ?? changes) !== changes) throw etcdError("duplicate key given in txn request");
      putBy.set(rank, changes);
    }
  }
  const puts = [...putBy.keys()].toSorted((a, b) => a - b);
  for (const { puts: own, deletes } of all) {
    if (deletes.some((range) => countIn(puts, range) > countIn(own, range))) {
      throw etcdError("duplicate key given in txn request");
    }
  }
  return { puts, deletes: all.flatMap(({ deletes }) => deletes) };
}

function countIn(ranks: Changes["puts"], { start, end }: RankRange): number {
  const before = (limit: number): number => firstWhere(0, ranks.length, (at) => (ranks[at] ?? 0) >= limit);
  return Math.max(0, before(end) - before(start));
}

function changesOfOne(operation: KvOperation, rankOf: RankOf): Changes {
  switch (operation.kind) {
    case "put":
      return { puts: [rankOf(operation.key)], deletes: [] };
    case "delete": {
      const { start, end } = operation.range;
      return { puts: [], deletes: [{ start: rankOf(start), end: end === null ? Infinity : rankOf(end) }] };
    }
    case "range":
      return { puts: [], deletes: [] };
    case "transaction": {
      // Only one branch runs, so both branches may modify the same key.
      const [success, failure] = [changesOf(operation.success, rankOf), changesOf(operation.failure, rankOf)];
      return {
        puts: [...new Set([...success.puts, ...failure.puts])].toSorted((a, b) => a - b),
        deletes: [...success.deletes, ...failure.deletes],
      };
    }
    default:
      return unreachable(operation);
  }
}

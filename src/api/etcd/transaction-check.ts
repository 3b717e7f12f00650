import { unreachable } from "../../base/assert.ts";
import { firstWhere } from "../../base/bisect.ts";
import type { ByteString } from "../../base/byte-string.ts";
import { FIRST_VERSION } from "../../engine/kv/cluster-version.ts";
import { isEmptyRange, onlyKeyOf, type KeyRange } from "../../engine/kv/key-range.ts";
import type { KvStateMachine } from "../../engine/kv/state-machine.ts";
import type { Comparison, Operation, Transaction } from "../../engine/kv/transaction.ts";
import { etcdError } from "../../net/wire/etcd-errors.ts";

/** As many as one level of transactions within a transaction can have. More would take too long to check. */
const MAX_OPERATIONS = 4096;

/**
 * How often a transaction can scan the same key: as often as one without inner transactions can. Later writes wait meanwhile,
 * and again at the next start.
 */
const MAX_SCANS = 3 * 128;

/** At cluster version 1. A member of 08cada9 does nothing else while it applies a transaction, so it could lose its leader. */
const FIRST_VERSION_COMPARED = 100_000;
const FIRST_VERSION_SCANS = 32;

/** Refuses a transaction that may change a key twice. Deleting it twice is no change. Throws GrpcError. */
export function checkChanges({ success, failure }: Transaction): void {
  if (countOf(success) + countOf(failure) > MAX_OPERATIONS) {
    throw etcdError("too many operations in txn request");
  }
  const keys = [...success, ...failure].flatMap(putKeysOf).toSorted();
  const rankOf: RankOf = (key) => firstWhere(0, keys.length, (at) => (keys[at] ?? "") >= key);
  changesOf(success, rankOf);
  changesOf(failure, rankOf);
}

/** Refuses a transaction that compares or scans too many keys for a member of 08cada9, if there may be one. Throws GrpcError. */
export function checkComparisons(
  { store, clusterInfo }: Pick<KvStateMachine, "store" | "clusterInfo">,
  transaction: Transaction,
): void {
  if (clusterInfo.version > FIRST_VERSION) return;
  checkOverlap(transaction, FIRST_VERSION_SCANS);
  let compared = 0;
  for (const { range } of comparisonsOf(transaction)) {
    if (onlyKeyOf(range) !== null) continue;
    compared += store.index.count(range).live;
    if (compared > FIRST_VERSION_COMPARED) throw etcdError("too many operations in txn request");
  }
}

/** Refuses a transaction that may scan a key too often. Throws GrpcError. */
export function checkOverlap(transaction: Transaction, maxScans: number = MAX_SCANS): void {
  const ranges = scansOf(transaction).filter((range) => !isEmptyRange(range));
  const starts = ranges.map(({ start }) => start).toSorted();
  const ends = ranges.flatMap(({ end }) => end ?? []).toSorted();
  for (const [at, start] of starts.entries()) {
    const ended = firstWhere(0, ends.length, (end) => (ends[end] ?? "") > start);
    if (at + 1 - ended > maxScans) throw etcdError("too many operations in txn request");
  }
}

/** Returns the ranges that may have several keys, or are read at an older revision. */
function scansOf(operation: Operation): readonly KeyRange[] {
  if (operation.kind === "put") return [];
  if (operation.kind === "transaction") {
    const compared = operation.compare.map(({ range }) => range).filter((range) => onlyKeyOf(range) === null);
    return [...compared, ...[...operation.success, ...operation.failure].flatMap(scansOf)];
  }
  const isOld = operation.kind === "range" && operation.revision > 0;
  return isOld || onlyKeyOf(operation.range) === null ? [operation.range] : [];
}

export function comparesRanges(transaction: Transaction): boolean {
  return comparisonsOf(transaction).some(({ range }) => onlyKeyOf(range) === null);
}

function* comparisonsOf({ compare, success, failure }: Transaction): Generator<Comparison, void, undefined> {
  yield* compare;
  for (const operation of [...success, ...failure]) {
    if (operation.kind === "transaction") yield* comparisonsOf(operation);
  }
}

function countOf(operations: readonly Operation[]): number {
  let count = operations.length;
  for (const operation of operations) {
    if (operation.kind === "transaction") count += countOf(operation.success) + countOf(operation.failure);
  }
  return count;
}

function putKeysOf(operation: Operation): readonly ByteString[] {
  if (operation.kind === "transaction")
    return [...operation.success, ...operation.failure].flatMap(putKeysOf);
  return operation.kind === "put" ? [operation.key] : [];
}

/**
 * Returns how many keys that the transaction puts come before this one. Each put is compared with each deletion: with long keys
 * instead of ranks, that stopped a server for half a second.
 */
type RankOf = (key: ByteString) => number;

interface RankRange {
  readonly start: number;
  readonly end: number;
}

interface Changes {
  readonly puts: readonly number[];
  readonly deletes: readonly RankRange[];
}

function overlap(puts: Changes["puts"], deletes: Changes["deletes"]): boolean {
  return deletes.some(({ start, end }) => puts.some((rank) => start <= rank && rank < end));
}

function changesOf(operations: readonly Operation[], rankOf: RankOf): Changes {
  const puts: number[] = [];
  const deletes: RankRange[] = [];
  for (const operation of operations) {
    const changes = changesOfOne(operation, rankOf);
    const isRepeated =
      changes.puts.some((rank) => puts.includes(rank)) ||
      overlap(changes.puts, deletes) ||
      overlap(puts, changes.deletes);
    if (isRepeated) throw etcdError("duplicate key given in txn request");
    puts.push(...changes.puts);
    deletes.push(...changes.deletes);
  }
  return { puts, deletes };
}

function changesOfOne(operation: Operation, rankOf: RankOf): Changes {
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
      // Only one of the branches is done, so that both may change a key.
      const [success, failure] = [changesOf(operation.success, rankOf), changesOf(operation.failure, rankOf)];
      return {
        puts: [...success.puts, ...failure.puts],
        deletes: [...success.deletes, ...failure.deletes],
      };
    }
    default:
      return unreachable(operation);
  }
}

/**
 * Runs a transaction in three steps, so that a refused one changes nothing:
 *
 *   1. Compare, also in the transactions within it. All comparisons see the store as it was before.
 *   2. Check the operations that were chosen.
 *   3. Do them in their order. Ranges see the changes of the operations before them.
 */
import { unreachable } from "../../base/assert.ts";
import { firstWhere } from "../../base/bisect.ts";
import type { ByteString } from "../../base/byte-string.ts";
import { singleKey } from "./key-range.ts";
import { NO_LEASE, type LiveVersion } from "./key-version.ts";
import { IMPLIED_MAX_RESULT_BYTES, KEY_BYTES } from "./log-rules.ts";
import { readRange, revisionRefusal } from "./range-read.ts";
import type { RevisionStore } from "./revision-store.ts";
import type {
  Comparison,
  DeleteOperation,
  DeleteResult,
  Operation,
  OperationResult,
  PutOperation,
  PutResult,
  RangeOperation,
  Transaction,
  TransactionRefusal,
  TransactionResult,
} from "./transaction.ts";

export type TransactionOutcome =
  | { readonly kind: "done"; readonly result: TransactionResult }
  | { readonly kind: "refused"; readonly why: TransactionRefusal };

/** A transaction of which only the operations of one branch are left. */
interface Decided {
  readonly kind: "decided";
  readonly succeeded: boolean;
  readonly operations: readonly DecidedOperation[];
}

type DecidedOperation = Exclude<Operation, Transaction> | Decided;

/** The changes belong to the next revision. The caller must `commit` them. */
export function runTransaction(
  store: RevisionStore,
  transaction: Transaction,
  maxResultBytes: number = IMPLIED_MAX_RESULT_BYTES,
): TransactionOutcome {
  const decided = decide(store, transaction);
  const why =
    refusalOf(store, decided) ??
    (sizeOf(store, decided, maxResultBytes) > maxResultBytes ? "resultTooLarge" : null);
  return why === null ? { kind: "done", result: run(store, decided) } : { kind: "refused", why };
}

function decide(store: RevisionStore, { compare, success, failure }: Transaction): Decided {
  const succeeded = compare.every((comparison) => isTrue(store, comparison));
  const operations = (succeeded ? success : failure).map((operation) =>
    operation.kind === "transaction" ? decide(store, operation) : operation,
  );
  return { kind: "decided", succeeded, operations };
}

function isTrue(store: RevisionStore, comparison: Comparison): boolean {
  let [found, matching] = [0, 0];
  store.scan(comparison.range, Infinity, (version) => {
    found += 1;
    if (matches(version, comparison)) matching += 1;
  });
  return found === 0 ? matches(null, comparison) : matching === found;
}

function matches(version: LiveVersion | null, { field, relation, operand }: Comparison): boolean {
  if (version === null && field === "value") return false;
  const value = version?.[field] ?? (field === "lease" ? NO_LEASE : 0);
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

function refusalOf(store: RevisionStore, { operations }: Decided): TransactionRefusal | null {
  for (const operation of operations) {
    const why = refusalOfOperation(store, operation);
    if (why !== null) return why;
  }
  return null;
}

function refusalOfOperation(store: RevisionStore, operation: DecidedOperation): TransactionRefusal | null {
  switch (operation.kind) {
    case "decided":
      return refusalOf(store, operation);
    case "range":
      return revisionRefusal(store, operation.revision);
    case "put": {
      const { key, value, lease } = operation;
      if (lease !== null && lease !== NO_LEASE && !store.leases.has(lease)) return "leaseNotFound";
      return (value === null || lease === null) && store.get(key) === null ? "keyNotFound" : null;
    }
    case "delete":
      return null;
    default:
      return unreachable(operation);
  }
}

/** Returns about how large the result can be, or anything above the maximum. */
function sizeOf(store: RevisionStore, decided: Decided, maxResultBytes: number): number {
  const operations = flattened(decided);
  const puts = operations.filter((each) => each.kind === "put").toSorted((a, b) => (a.key < b.key ? -1 : 1));
  let sum = 0;
  for (const operation of operations) {
    if (operation.kind === "range") sum += sizeOfRange(store, puts, operation, maxResultBytes);
    else if (operation.wantsFormer) {
      const range = operation.kind === "put" ? singleKey(operation.key) : operation.range;
      sum += sizeOfRange(store, [], { range, revision: 0, limit: 0 }, maxResultBytes);
    }
    if (sum > maxResultBytes) break;
  }
  return sum;
}

function flattened({ operations }: Decided): readonly Exclude<Operation, Transaction>[] {
  return operations.flatMap((operation) => (operation.kind === "decided" ? flattened(operation) : operation));
}

/** `puts` are those of the same transaction, sorted by key: the range may return their values, too. */
function sizeOfRange(
  store: RevisionStore,
  puts: readonly PutOperation[],
  { range, revision, limit }: Pick<RangeOperation, "range" | "revision" | "limit">,
  maxResultBytes: number,
): number {
  const rankOf = (key: ByteString): number =>
    firstWhere(0, puts.length, (at) => (puts[at]?.key ?? "") >= key);
  const sizes = puts
    .slice(rankOf(range.start), range.end === null ? Infinity : rankOf(range.end))
    .map(extraBytes);
  for (const key of store.keys(range)) {
    const version = store.at(key, revision > 0 ? revision : Infinity);
    // Servers free deleted keys at different times, and must come to the same result.
    if (version !== null) sizes.push(extraBytes(version));
    if (sizes.length * KEY_BYTES > maxResultBytes) return Infinity;
  }
  // The order and the bounds of a range can select its largest keys.
  const returned = limit > 0 ? sizes.toSorted((a, b) => b - a).slice(0, limit) : sizes;
  return returned.reduce((sum, size) => sum + size, sizes.length * KEY_BYTES);
}

/** Returns what a key counts besides KEY_BYTES if it is in the result. */
function extraBytes({ key, value }: PutOperation | LiveVersion): number {
  return Math.max(0, key.length - KEY_BYTES) + (value?.length ?? 0);
}

function run(store: RevisionStore, { succeeded, operations }: Decided): TransactionResult {
  const results = operations.map((operation): OperationResult => {
    switch (operation.kind) {
      case "decided":
        return run(store, operation);
      case "range":
        return readRange(store, operation);
      case "put":
        return put(store, operation);
      case "delete":
        return deleteRange(store, operation);
      default:
        return unreachable(operation);
    }
  });
  return { kind: "transaction", succeeded, results };
}

function put(store: RevisionStore, { key, value, lease, wantsFormer }: PutOperation): PutResult {
  const former = store.get(key);
  store.put(key, value ?? former?.value ?? "", lease ?? former?.lease ?? NO_LEASE);
  return { kind: "put", revision: store.reachedRevision, former: wantsFormer ? former : null };
}

function deleteRange(store: RevisionStore, { range, wantsFormer }: DeleteOperation): DeleteResult {
  const former: LiveVersion[] = [];
  store.scan(range, Infinity, (version) => former.push(version));
  for (const { key } of former) store.delete(key);
  const [revision, count] = [store.reachedRevision, former.length];
  return { kind: "delete", revision, count, former: wantsFormer ? former : [] };
}

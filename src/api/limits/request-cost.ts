/** Computes how much a request counts against rate limits. */
import type { ByteString } from "../../base/byte-string.ts";
import { onlyKeyOf, singleKeyRange, type KeyRange, intersection } from "../../engine/kv/key-range.ts";
import type { RateLimitKind } from "../../engine/kv/limits.ts";
import type { StateReader } from "../../engine/kv/state-reader.ts";
import type { KvOperation } from "../../engine/kv/txn/transaction.ts";
import type { AccessedKeys } from "../../net/requests/request-format.ts";
import type { TokenBucketQueuePriority } from "./rate-queue.ts";

/** One read or one write. */
export interface RateLimitedOperation {
  readonly isWrite: boolean;
  /** The keys accessed, or null if the request names no keys. In that case only per-user limits apply. */
  readonly range: KeyRange | null;
  /** The size of the key and value, or null if it is known only from the response. */
  readonly keyValueBytesIfKnown: number | null;
}

export interface RequestCost {
  /**
   * The reads and writes of each branch that the request may take, such as a transaction's success and failure
   * branches. Only the most expensive branch is charged.
   */
  readonly accessesByTxnBranch: readonly (readonly RateLimitedOperation[])[];
  /** The call's priority while it waits for a rate limit on writes. */
  readonly priority?: TokenBucketQueuePriority;
}

type Store = StateReader["store"];

/**
 * Matches the keys that health checks read: "health" for `etcdctl endpoint health`, and "/registry/health" for
 * Kubernetes. A delay would fail these checks, so these reads are exempt from rate limits. A matching key that holds a
 * value is limited like any other.
 */
const HEALTH_CHECK_KEY_PATTERN = /(?:^|\/)health$/;

/**
 * Returns how many tokens a request costs under one rate limit, or null if the cost depends on the size of the
 * response. `within` is the limit's key range, or null for a per-user limit.
 */
export function tokensForRequest(
  { accessesByTxnBranch }: RequestCost,
  rate: RateLimitKind,
  within: KeyRange | null,
): number | null {
  const isOfCalls = rate === "writesPerSecond" || rate === "readsPerSecond";
  let most = 0;
  for (const branch of accessesByTxnBranch) {
    let sum = 0;
    for (const { isWrite, range, keyValueBytesIfKnown } of branch) {
      if (
        isWrite !== isWriteRate(rate) ||
        (within !== null && (range === null || !rangesOverlap(range, within)))
      )
        continue;
      const amount = isOfCalls ? 1 : keyValueBytesIfKnown;
      if (amount === null) return null;
      sum += amount;
    }
    most = Math.max(most, sum);
  }
  return most;
}

export function isWriteRate(rate: RateLimitKind): boolean {
  return rate === "writesPerSecond" || rate === "writeBytesPerSecond";
}

function rangesOverlap(a: KeyRange, b: KeyRange): boolean {
  return (a.end === null || b.start < a.end) && (b.end === null || a.start < b.end);
}

/**
 * Lists the reads and writes to charge for a request. For a read whose results are filtered by permission, `visible`
 * holds the ranges that the caller may see; null means all.
 */
export function requestCostOf(
  { operation, omitsUnreadableKeys }: AccessedKeys,
  store: Store,
  visible: readonly KeyRange[] | null = null,
): RequestCost {
  if (operation === null)
    return { accessesByTxnBranch: [[{ isWrite: true, range: null, keyValueBytesIfKnown: 0 }]] };
  if (omitsUnreadableKeys && operation.kind === "range")
    return {
      accessesByTxnBranch: (visible ?? [operation.range]).map((each) => [
        toRateLimitedRead(intersection(each, operation.range)),
      ]),
    };
  const isOfRange = operation.kind === "delete" && onlyKeyOf(operation.range) === null;
  const isDeletion = containsOperationKind(operation, "delete") && !containsOperationKind(operation, "put");
  return {
    accessesByTxnBranch: accessesByBranch(operation, store),
    priority: isOfRange ? 2 : isDeletion ? 1 : 0,
  };
}

function containsOperationKind(operation: KvOperation, kind: KvOperation["kind"]): boolean {
  if (operation.kind !== "transaction") return operation.kind === kind;
  return [...operation.success, ...operation.failure].some((each) => containsOperationKind(each, kind));
}

function accessesByBranch(operation: KvOperation, store: Store): RequestCost["accessesByTxnBranch"] {
  if (operation.kind !== "transaction") return [listRateLimitedOperations(operation, store)];
  const success = operation.success.flatMap((each) => listRateLimitedOperations(each, store));
  const failure = operation.failure.flatMap((each) => listRateLimitedOperations(each, store));
  // If the success branch writes, do not charge for single-key reads in the failure branch. Kubernetes sends its writes
  // as "put, or else get" transactions, and they must not wait for a read limit behind a flood of range reads.
  if (success.some(({ isWrite }) => isWrite))
    return [
      success,
      failure.filter(({ isWrite, keyValueBytesIfKnown }) => isWrite || keyValueBytesIfKnown === null),
    ];
  const isReadOnly = !failure.some(({ isWrite }) => isWrite);
  const compared = isReadOnly
    ? operation.compare.map(({ range }) => [{ isWrite: false, range, keyValueBytesIfKnown: 0 }])
    : [];
  return [success, failure, ...compared];
}

/** Returns an operation's reads and writes, including both branches of a nested transaction. */
function listRateLimitedOperations(operation: KvOperation, store: Store): RateLimitedOperation[] {
  if (operation.kind === "transaction")
    return [...operation.success, ...operation.failure].flatMap((each) =>
      listRateLimitedOperations(each, store),
    );
  if (operation.kind === "put") {
    const { key, value } = operation;
    const bytes = value === null ? storedKeyValueBytes(key, store) : key.length + value.length;
    return [{ isWrite: true, range: singleKeyRange(key), keyValueBytesIfKnown: bytes }];
  }
  const { range } = operation;
  if (operation.kind === "delete")
    return [{ isWrite: true, range, keyValueBytesIfKnown: range.start.length }];
  const key = onlyKeyOf(range);
  if (key === null || operation.revision > 0) return [toRateLimitedRead(range)];
  if (HEALTH_CHECK_KEY_PATTERN.test(key) && storedKeyValueBytes(key, store) === key.length) return [];
  const bytes = operation.keysOnly || operation.countOnly ? key.length : storedKeyValueBytes(key, store);
  return [{ isWrite: false, range, keyValueBytesIfKnown: bytes }];
}

function toRateLimitedRead(range: KeyRange): RateLimitedOperation {
  return { isWrite: false, range, keyValueBytesIfKnown: null };
}

function storedKeyValueBytes(key: ByteString, store: Store): number {
  return key.length + (store.get(key)?.valueLength ?? 0);
}

/**
 * Release 0.1's limit on the size of a transaction's result. It still applies to log entries without `maxResultKeys`
 * (rule D1).
 */
import { binarySearchFirst } from "../../../base/bisect.ts";
import type { ByteString } from "../../../base/byte-string.ts";
import { singleKeyRange } from "../key-range.ts";
import { LEGACY_MAX_RESULT_BYTES, RESULT_OVERHEAD_BYTES_PER_KEY } from "../log-rules.ts";
import type { StoreReader } from "../store/store-reader.ts";
import type { KvOperation, PutOperation, RangeOperation, TxnOperation } from "../txn/transaction.ts";

export function exceedsLegacyResultLimit(
  store: StoreReader,
  operations: readonly Exclude<KvOperation, TxnOperation>[],
): boolean {
  const puts = operations.filter((each) => each.kind === "put").toSorted((a, b) => (a.key < b.key ? -1 : 1));
  let sum = 0;
  for (const operation of operations) {
    if (operation.kind === "range") sum += maxRangeResultBytes(store, puts, operation);
    else if (operation.wantsFormer) {
      const range = operation.kind === "put" ? singleKeyRange(operation.key) : operation.range;
      sum += maxRangeResultBytes(store, [], { range, revision: 0, limit: 0 });
    }
    if (sum > LEGACY_MAX_RESULT_BYTES) return true;
  }
  return false;
}

/**
 * Returns an upper bound on a range's result size. The bound includes keys that the same transaction writes, which
 * `puts` lists in key order.
 */
function maxRangeResultBytes(
  store: StoreReader,
  puts: readonly PutOperation[],
  { range, revision, limit }: Pick<RangeOperation, "range" | "revision" | "limit">,
): number {
  const rankOf = (key: ByteString): number =>
    binarySearchFirst(0, puts.length, (at) => (puts[at]?.key ?? "") >= key);
  const sizes = puts
    .slice(rankOf(range.start), range.end === null ? Infinity : rankOf(range.end))
    .map(({ key, value }) => variableResultBytesOfKey(key, value?.length ?? 0));
  for (const version of store.versionsAt(range, revision > 0 ? revision : Infinity)) {
    // Leave deleted keys out of the size. Each member frees them at a different time, but all must get the same size.
    if (version !== null) sizes.push(variableResultBytesOfKey(version.key, version.valueLength));
    if (sizes.length * RESULT_OVERHEAD_BYTES_PER_KEY > LEGACY_MAX_RESULT_BYTES) return Infinity;
  }
  // Assume the worst case: sorting and filters may select the largest keys.
  const returned = limit > 0 ? sizes.toSorted((a, b) => b - a).slice(0, limit) : sizes;
  return returned.reduce((sum, size) => sum + size, sizes.length * RESULT_OVERHEAD_BYTES_PER_KEY);
}

/** Returns the bytes that a returned key adds to the result size, beyond the fixed cost of `RESULT_OVERHEAD_BYTES_PER_KEY`. */
function variableResultBytesOfKey(key: ByteString, valueLength: number): number {
  return Math.max(0, key.length - RESULT_OVERHEAD_BYTES_PER_KEY) + valueLength;
}

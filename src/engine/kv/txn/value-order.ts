/**
 * Sorts key versions by their values, which are on disk and may not fit into memory. Each value is read, compared with
 * a pivot value, and reduced to a small summary: whether it is below or above the pivot, the length of the prefix that
 * it shares with the pivot, and the next 24 bytes. Summaries sort in the same order as the values. Values with equal
 * summaries are sorted again with a new pivot. Most values are therefore read only once, even if they share a long
 * prefix.
 *
 * Example: with the pivot "user/50", "user/42" becomes (below, 5, "42"), and "user/57" becomes (above, 6, "7").
 */
import { asRepairableDamageOrRethrow } from "../damaged-values.ts";
import { radixSortIndexesByValue, sortedInSteps } from "../sorting.ts";
import { BYTES_PER_WORK_UNIT, type WorkBudget, type Steps } from "../steps.ts";
import {
  ColdValueError,
  NonBlockingReads,
  readWithoutBlocking,
  VALUES_TO_FETCH_AHEAD,
} from "../cold-values.ts";
import type { StoreReader, VersionId } from "../store/store-reader.ts";
import { ALGORITHM_THRESHOLDS } from "../store/tuning.ts";
import type { VersionIds } from "../store/version-list.ts";

/**
 * Each value is represented in the sort by a summary (its sort key) of eight 32-bit words:
 *
 *   0     negative if the value is below the pivot, positive if above; closer to 0 the longer their shared prefix
 *   1-6   the 24 bytes that follow the prefix shared with the pivot
 *   7     how many bytes follow that prefix, capped at 25
 */
const INT32S_PER_SORT_KEY = 8;
const VALUE_BYTES_PER_SORT_KEY = 4 * (INT32S_PER_SORT_KEY - 2);
const VALUE_TRUNCATED_SENTINEL = VALUE_BYTES_PER_SORT_KEY + 1;

/**
 * Sorts `ids` by value, stably. Only the first `count` results are guaranteed to be in order. `direction` is 1 for
 * ascending or -1 for descending.
 *
 * If a value is damaged, this yields a DamagedValueError, so that the caller waits for the repair. It throws the error
 * if no repair is possible.
 */
export function* sortByValue(
  store: StoreReader,
  ids: VersionIds,
  direction: number,
  count: number,
  pace: WorkBudget,
): Steps<void> {
  const unsorted = [{ start: 0, end: ids.length }];
  for (let part = unsorted.pop(); part !== undefined; part = unsorted.pop()) {
    const { start, end } = part;
    if (end - start < 2) continue;
    const group = ids.slice(start, end);
    const summaries = yield* buildSortKeys(store, group, pace);
    const order = (a: number, b: number): number => direction * compareSortKeys(summaries, a, b);
    const sorted = yield* orderBySortKeys(summaries, direction, order, count - start, pace);
    for (let at = 0, first = 0; at < sorted.length && start + first < count; at++) {
      const position = sorted[at] as number;
      ids[start + at] = group[position] as VersionId;
      if (at % 64 === 0 && pace.chargeAndCheckExhausted(4)) yield;
      if (at + 1 < sorted.length && order(position, sorted[at + 1] as number) === 0) continue;
      if (
        at > first &&
        summaries[INT32S_PER_SORT_KEY * position + INT32S_PER_SORT_KEY - 1] === VALUE_TRUNCATED_SENTINEL
      )
        unsorted.push({ start: start + first, end: start + at + 1 });
      first = at + 1;
    }
  }
}

/**
 * Returns the indexes of the sort keys in `summaries`, in sorted order. The sort may stop early: only the first `count`
 * results, and any that tie with them, are guaranteed to be in order.
 */
function* orderBySortKeys(
  summaries: Int32Array,
  direction: number,
  order: (a: number, b: number) => number,
  count: number,
  pace: WorkBudget,
): Steps<ArrayLike<number>> {
  const length = summaries.length / INT32S_PER_SORT_KEY;
  if (length < ALGORITHM_THRESHOLDS.radixSortValues)
    return yield* sortedInSteps(
      Array.from({ length }, (_, at) => at),
      order,
      pace,
    );
  // Radix-sort by the first 7 bytes of each sort key. They fit into one number, and distinguish most values.
  const headOf = (at: number): number =>
    direction *
    ((summaries[INT32S_PER_SORT_KEY * at] as number) * 2 ** 24 +
      ((summaries[INT32S_PER_SORT_KEY * at + 1] as number) >> 8));
  const positions = yield* radixSortIndexesByValue(length, headOf, pace);
  for (let first = 0, end = 1; first < Math.min(length, count); end++) {
    if (end % 64 === 0 && pace.chargeAndCheckExhausted(4)) yield;
    if (end < length && headOf(positions[end] as number) === headOf(positions[first] as number)) continue;
    if (end - first > 1) {
      const same = Array.from({ length: end - first }, (_, at) => positions[first + at] as number);
      positions.set(yield* sortedInSteps(same, order, pace), first);
    }
    first = end;
  }
  return positions;
}

function* buildSortKeys(store: StoreReader, ids: VersionIds, pace: WorkBudget): Steps<Int32Array> {
  const summaries = new Int32Array(INT32S_PER_SORT_KEY * ids.length);
  const pivotId = ids[ids.length >> 1] as VersionId;
  const pivot = Buffer.allocUnsafe(store.numericField(pivotId, "valueLength"));
  yield* readWithoutBlocking(() => store.readValue(pivotId, pivot));
  let value = Buffer.allocUnsafe(pivot.length);
  const fileOrderAt = (at: number): number => store.diskLocationSortKey(ids[at] as VersionId);
  const inFileOrder =
    ids.length < ALGORITHM_THRESHOLDS.radixSortValues
      ? null
      : yield* radixSortIndexesByValue(ids.length, fileOrderAt, pace);
  const reads = new NonBlockingReads();
  const read = (id: VersionId, target: Buffer): void => store.readValue(id, target);
  let done = 0;
  const fetchAhead = (): void => {
    for (let next = done + 1; next <= Math.min(done + VALUES_TO_FETCH_AHEAD, ids.length - 1); next++)
      store.fetchValueAhead(ids[inFileOrder?.[next] ?? next] as VersionId);
  };
  while (done < ids.length) {
    const at = inFileOrder?.[done] ?? done;
    const id = ids[at] as VersionId;
    const length = store.numericField(id, "valueLength");
    if (length > value.length) value = Buffer.allocUnsafe(Math.max(length, 2 * value.length));
    try {
      reads.run(read, id, value);
    } catch (error) {
      yield error instanceof ColdValueError
        ? error.withFetchAhead(fetchAhead)
        : asRepairableDamageOrRethrow(error);
      continue;
    }
    writeSortKey(value, length, pivot, summaries, INT32S_PER_SORT_KEY * at);
    done += 1;
    if (pace.chargeAndCheckExhausted(1 + length / BYTES_PER_WORK_UNIT)) yield;
  }
  return summaries;
}

function writeSortKey(value: Buffer, length: number, pivot: Buffer, summaries: Int32Array, at: number): void {
  const shared = commonPrefixLength(value, pivot, Math.min(length, pivot.length));
  const difference = (shared < length ? (value[shared] as number) : -1) - (pivot[shared] ?? -1);
  // The rank is negative if the value sorts before the pivot, and positive if it sorts after it. The longer the prefix
  // that the value shares with the pivot, the closer the rank is to 0.
  summaries[at] = Math.sign(difference) * (pivot.length + 1 - shared);
  for (let n = 0, word = 0; n < VALUE_BYTES_PER_SORT_KEY; n++) {
    word = (word << 8) | (shared + n < length ? (value[shared + n] as number) : 0);
    // Flip the sign bit, so that comparing the words as signed integers gives byte order.
    if (n % 4 === 3) summaries[at + 1 + (n >> 2)] = word ^ (1 << 31);
  }
  summaries[at + INT32S_PER_SORT_KEY - 1] = Math.min(length - shared, VALUE_TRUNCATED_SENTINEL);
}

/** Returns the length of two buffers' common prefix, up to `length`. */
function commonPrefixLength(a: Buffer, b: Buffer, length: number): number {
  let shared = 0;
  while (shared < length && shared < ALGORITHM_THRESHOLDS.valueLoopBytes && a[shared] === b[shared]) shared++;
  if (shared < ALGORITHM_THRESHOLDS.valueLoopBytes) return shared;
  for (let end = length; end - shared > ALGORITHM_THRESHOLDS.valueLoopBytes;) {
    const middle = (shared + end) >> 1;
    if (a.compare(b, shared, middle, shared, middle) === 0) shared = middle;
    else end = middle;
  }
  while (shared < length && a[shared] === b[shared]) shared++;
  return shared;
}

function compareSortKeys(summaries: Int32Array, a: number, b: number): number {
  for (let word = 0; word < INT32S_PER_SORT_KEY; word++) {
    const left = summaries[INT32S_PER_SORT_KEY * a + word] as number;
    const right = summaries[INT32S_PER_SORT_KEY * b + word] as number;
    if (left !== right) return left < right ? -1 : 1;
  }
  return 0;
}

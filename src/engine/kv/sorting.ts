/** Incremental sorts that yield regularly, so that they do not block the event loop. */
import type { ByteString } from "../../base/byte-string.ts";
import type { WorkBudget, Steps } from "./steps.ts";

/** A sort checks whether to yield after at most this many items. */
const MAX_BATCH_ITEMS = 256;

/** Runs a stable merge sort that yields regularly. */
export function* sortedInSteps<T>(
  items: readonly T[],
  order: (a: T, b: T) => number,
  pace: WorkBudget,
): Steps<T[]> {
  const { length } = items;
  const atOnce = Math.min(MAX_BATCH_ITEMS, 8 * pace.keysPerStep);
  let from = items.slice();
  let to = items.slice();
  let merged = 0;
  for (let width = 1; width < length; width *= 2) {
    for (let start = 0; start < length; start += 2 * width) {
      const middle = Math.min(start + width, length);
      const end = Math.min(middle + width, length);
      const isInOrder = middle === end || order(from[middle - 1] as T, from[middle] as T) <= 0;
      for (let at = start, left = start, right = middle; at < end; at++) {
        const isLeft =
          right === end || (left < middle && (isInOrder || order(from[left] as T, from[right] as T) <= 0));
        to[at] = from[isLeft ? left++ : right++] as T;
        if (++merged < atOnce) continue;
        merged = 0;
        if (pace.chargeAndCheckExhausted(atOnce / 8)) yield;
      }
    }
    [from, to] = [to, from];
  }
  if (merged > 0 && pace.chargeAndCheckExhausted(merged / 8)) yield;
  return from;
}

/**
 * The built-in sort is three times as fast as `sortedInSteps`, but it cannot yield. It is used for up to 10 steps'
 * worth of keys, which it sorts in a few milliseconds.
 */
const MAX_STEPS_FOR_BUILTIN_SORT = 10;

export function* sortedKeys(keys: readonly ByteString[], pace: WorkBudget): Steps<ByteString[]> {
  if (keys.length <= MAX_STEPS_FOR_BUILTIN_SORT * pace.keysPerStep) return keys.toSorted();
  return yield* sortedInSteps(keys, (a, b) => (a < b ? -1 : 1), pace);
}

/** The maximum digit width of the radix sort. */
const MAX_DIGIT_BITS = 11;

/**
 * Returns the positions 0 to `count` - 1, sorted by `numberAt` with a stable radix sort. `numberAt` is called once for
 * each position, and must return integers that differ by at most 2^53.
 */
export function* radixSortIndexesByValue(
  count: number,
  numberAt: (position: number) => number,
  pace: WorkBudget,
): Steps<Uint32Array> {
  const numbers = new Float64Array(count);
  const digits = new Uint16Array(count);
  let [from, to] = [new Uint32Array(count), new Uint32Array(count)];
  let [lowest, highest] = [Infinity, -Infinity];
  yield* forEachBatch(count, pace, (start, end) => {
    for (let at = start; at < end; at++) {
      const number = (numbers[at] = numberAt(at));
      if (number < lowest) lowest = number;
      if (number > highest) highest = number;
      from[at] = at;
    }
  });
  const radix = 1 << Math.min(MAX_DIGIT_BITS, 32 - Math.clz32(count));
  for (let unit = 1; unit <= highest - lowest; unit *= radix) {
    const places = new Uint32Array(radix + 1);
    yield* forEachBatch(count, pace, (start, end) => {
      for (let at = start; at < end; at++) {
        const units = Math.floor(((numbers[at] as number) - lowest) / unit);
        const digit = (digits[at] = units - radix * Math.floor(units / radix));
        (places[digit + 1] as number)++;
      }
    });
    for (let digit = 1; digit < radix; digit++) (places[digit] as number) += places[digit - 1] as number;
    yield* forEachBatch(count, pace, (start, end) => {
      for (let at = start; at < end; at++) {
        const position = from[at] as number;
        to[(places[digits[position] as number] as number)++] = position;
      }
    });
    [from, to] = [to, from];
  }
  return from;
}

/**
 * Returns the position at which `numberAt` is lowest, without sorting. This is a fast path for lock clients: on every
 * acquisition, they request the key with the lowest create revision under a prefix.
 */
export function* positionOfLowest(
  count: number,
  numberAt: (position: number) => number,
  pace: WorkBudget,
): Steps<number> {
  let position = 0;
  let lowest = Infinity;
  yield* forEachBatch(count, pace, (start, end) => {
    for (let at = start; at < end; at++) {
      const number = numberAt(at);
      if (number >= lowest) continue;
      lowest = number;
      position = at;
    }
  });
  return position;
}

/**
 * Splits `count` items into batches, and calls `work` with each batch's index range. Yields whenever the work budget is
 * used up. Eight items cost as much budget as reading one key.
 */
export function* forEachBatch(
  count: number,
  pace: WorkBudget,
  work: (start: number, end: number) => void,
): Steps<void> {
  const atOnce = Math.min(MAX_BATCH_ITEMS, 8 * pace.keysPerStep);
  for (let start = 0; start < count; start += atOnce) {
    const end = Math.min(count, start + atOnce);
    work(start, end);
    if (pace.chargeAndCheckExhausted((end - start) / 8)) yield;
  }
}

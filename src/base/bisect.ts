/**
 * Returns the first integer in [low, high) that satisfies the condition, or `high` if none does. The condition must be
 * monotonic.
 */
export function binarySearchFirst(low: number, high: number, isTrue: (at: number) => boolean): number {
  let from = low;
  let to = high;
  while (from < to) {
    const middle = Math.floor((from + to) / 2);
    if (isTrue(middle)) to = middle;
    else from = middle + 1;
  }
  return from;
}

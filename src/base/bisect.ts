/**
 * Returns the first integer from `low` on for which the condition is true, or `high` if there is none below. Once the
 * condition is true, it must stay so for all higher ones.
 */
export function firstWhere(low: number, high: number, isTrue: (at: number) => boolean): number {
  let from = low;
  let to = high;
  while (from < to) {
    const middle = Math.floor((from + to) / 2);
    if (isTrue(middle)) to = middle;
    else from = middle + 1;
  }
  return from;
}

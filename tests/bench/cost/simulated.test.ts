import { expect, test } from "bun:test";
import { COUNTS, simulatedCosts } from "./simulated.ts";

/** Turns, chores, timers, messages, fsyncs and file writes, as print-simulated.ts prints them. A change that saves work lowers them. */
const BOUNDS: Readonly<Record<string, readonly number[]>> = {
  "idle second": [33, 3, 92.1, 44.8, 0, 0.3],
  "lone put": [10.95, 2.9, 1.4, 6.4, 2.9, 6.1],
  "lone get": [2.15, 2, 1.1, 2.2, 0, 0.15],
  "lock handover": [24.95, 9.65, 2.9, 16.1, 5.55, 11.55],
  "put under load": [0.45, 0.12, 0.01, 0.2, 0.09, 0.22],
};

test("no operation takes more work than its bounds", async () => {
  const costs = await simulatedCosts();
  expect(Object.keys(costs)).toEqual(Object.keys(BOUNDS));
  for (const [load, bounds] of Object.entries(BOUNDS)) {
    for (const [at, bound] of bounds.entries())
      expect(costs[load]?.[at], `${load}: ${COUNTS[at]}`).toBeLessThanOrEqual(bound);
  }
  // A counter that counts nothing would keep every bound.
  for (const [at, count] of COUNTS.entries())
    expect(
      Object.values(costs).some((counts) => counts[at] !== 0),
      count,
    ).toBe(true);
});

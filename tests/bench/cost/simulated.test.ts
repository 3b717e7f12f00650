import { expect, test } from "bun:test";
import { COUNTS, simulatedCosts } from "./simulated.ts";

/** Turns, chores, timers, messages, fsyncs and file writes, as print-simulated.ts prints them. A change that saves work lowers them. */
const BOUNDS: Readonly<Record<string, readonly number[]>> = {
  "idle second": [33, 3, 98.1, 53.6, 0, 0.3],
  "lone put": [11.3, 2.95, 1.8, 6.7, 3, 6.3],
  "lone get": [2.25, 2.1, 0.25, 2.4, 0, 0],
  "lock handover": [25.1, 9.65, 3.7, 16.7, 5.6, 11.65],
  "put under load": [0.41, 0.09, 0.01, 0.21, 0.08, 0.2],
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

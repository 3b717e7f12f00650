import { expect, test } from "bun:test";
import { COUNTS, simulatedCosts } from "./simulated.ts";

/** Turns, chores, timers, messages, fsyncs and file writes, as print-simulated.ts prints them. A change that saves work lowers them. */
const BOUNDS: Readonly<Record<string, readonly number[]>> = {
  "idle second": [42.9, 3, 108.1, 67.5, 0, 0.3],
  "lone put": [11.55, 2.95, 2, 7.1, 3, 6.3],
  "lone get": [2.4, 2.1, 0.55, 2.3, 0, 0],
  "lock handover": [25.4, 9.65, 4.15, 17.15, 5.6, 11.65],
  "put under load": [0.33, 0.09, 0.01, 0.21, 0.08, 0.2],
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

import { expect, test } from "bun:test";
import { COUNTS, simulatedCosts } from "./simulated.ts";

/** Turns, chores, timers, messages, fsyncs and file writes, as print-simulated.ts prints them. A change that saves work lowers them. */
const BOUNDS: Readonly<Record<string, readonly number[]>> = {
  "idle second": [33, 3, 65.1, 44.8, 0, 0.3],
  "lone put": [10.75, 2.85, 1.4, 6.45, 2.85, 6],
  "lone get": [2.1, 2, 0.65, 2.1, 0, 0.15],
  "lock handover": [24.45, 9.6, 2.75, 15.9, 5.5, 11.45],
  "put under load": [0.41, 0.12, 0.01, 0.19, 0.08, 0.2],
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

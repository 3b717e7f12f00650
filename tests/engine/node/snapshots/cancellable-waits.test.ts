import { fullGC, heapStats } from "bun:jsc";
import { expect, test } from "bun:test";
import { CancellableWaits } from "../../../../src/engine/node/snapshots/cancellable-waits.ts";
import { longTest } from "../../../long-test.ts";

test("cancelling ends the pending waits, and later ones before they begin", async () => {
  const waits = new CancellableWaits();
  const pending = waits.waitForCallback(() => {});
  waits.cancel();
  expect([await pending, await waits.waitForCallback((done) => done("begun"))]).toEqual([null, null]);
});

function countPromises(): number {
  fullGC();
  return heapStats().objectTypeCounts["Promise"] ?? 0;
}

longTest("I3: waits that have ended take no memory", async () => {
  const waits = new CancellableWaits();
  const before = countPromises();
  for (let n = 0; n < 1000; n += 1) await waits.waitForCallback((done) => done(n));
  expect(countPromises() - before).toBeLessThan(100);
  // Keeps the object alive until here.
  expect(waits.isCancelled).toBe(false);
});

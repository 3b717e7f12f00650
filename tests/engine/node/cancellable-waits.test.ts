import { expect, test } from "bun:test";
import { CancellableWaits } from "../../../src/engine/node/cancellable-waits.ts";

test("cancelling ends the pending waits, and later ones before they begin", async () => {
  const waits = new CancellableWaits();
  const pending = waits.until(() => {});
  waits.cancel();
  expect([await pending, await waits.until((done) => done("begun"))]).toEqual([null, null]);
});

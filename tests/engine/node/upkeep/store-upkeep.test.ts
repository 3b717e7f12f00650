import { expect, spyOn, test } from "bun:test";
import { RaftKvError } from "../../../../src/base/errors.ts";
import { StoreUpkeep } from "../../../../src/engine/node/upkeep/store-upkeep.ts";
import { FakeContext } from "../fake-context.ts";

test("values are written again after a pause if the disk was full", async () => {
  const node = new FakeContext();
  const spill = spyOn(node.storage, "spill").mockImplementationOnce(() =>
    Promise.reject(new RaftKvError("diskFull", "full")),
  );
  const upkeep = new StoreUpkeep(node.context);
  node.machine.store.segments.writeFailed();
  for (const calls of [1, 1, 2, 2]) {
    upkeep.update();
    expect(spill).toHaveBeenCalledTimes(calls);
    await node.pass(300);
  }
  expect(node.failures).toEqual([]);
});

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

test("P5, G13: values are written during a write-back, whose failure stops the node", async () => {
  const node = new FakeContext();
  const fsync = Promise.withResolvers<void>();
  const writeBack = spyOn(node.storage, "writeBack").mockResolvedValueOnce().mockReturnValue(fsync.promise);
  const spill = spyOn(node.storage, "spill");
  const upkeep = new StoreUpkeep(node.context);
  for (let chunks = 0; chunks < 4; chunks++) {
    node.machine.store.segments.writeFailed();
    upkeep.update();
    await node.pass(300);
  }
  expect([spill.mock.calls.length, writeBack.mock.calls.length]).toEqual([4, 2]);
  const error = new RaftKvError("io", "EIO");
  fsync.reject(error);
  await upkeep.stop();
  expect(node.failures).toEqual([error]);
});

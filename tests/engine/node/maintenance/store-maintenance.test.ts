import { expect, spyOn, test } from "bun:test";
import { RaftKvError } from "../../../../src/base/errors.ts";
import { StoreMaintenance } from "../../../../src/engine/node/maintenance/store-maintenance.ts";
import { put } from "../../kv/command-arbitrary.ts";
import { applyAll } from "../../kv/machines.ts";
import { FakeContext } from "../fake-context.ts";

test("values are written again after a pause if the disk was full", async () => {
  const node = new FakeContext();
  const spill = spyOn(node.storage, "writeBufferedSegmentData").mockImplementationOnce(() =>
    Promise.reject(new RaftKvError("diskFull", "full")),
  );
  const upkeep = new StoreMaintenance(node.context);
  node.machine.store.segments.markFlushStillNeeded();
  for (const calls of [1, 1, 2, 2]) {
    upkeep.runStep();
    expect(spill).toHaveBeenCalledTimes(calls);
    await node.pass(300);
  }
  expect(node.failures).toEqual([]);
});

test("P5, G13: values are written during a write-back, whose failure stops the node", async () => {
  const node = new FakeContext();
  const fsync = Promise.withResolvers<void>();
  const writeBack = spyOn(node.storage, "flushDirtySegmentPages")
    .mockResolvedValueOnce()
    .mockReturnValue(fsync.promise);
  const spill = spyOn(node.storage, "writeBufferedSegmentData");
  const upkeep = new StoreMaintenance(node.context);
  for (let chunks = 0; chunks < 4; chunks++) {
    node.machine.store.segments.markFlushStillNeeded();
    upkeep.runStep();
    await node.pass(300);
  }
  expect([spill.mock.calls.length, writeBack.mock.calls.length]).toEqual([4, 2]);
  const error = new RaftKvError("io", "EIO");
  fsync.reject(error);
  await upkeep.stop();
  expect(node.failures).toEqual([error]);
});

test.each([
  ["copies of kept values wait", null, true],
  ["many megabytes from the log wait", "w".repeat(1_000_000), true],
  ["a few megabytes from the log do not wait", "w".repeat(300_000), false],
])("%s for a slow write of the segments", async (_, value, waits) => {
  const node = new FakeContext();
  const { machine } = node;
  const written = Promise.withResolvers<void>();
  spyOn(node.storage, "writeBufferedSegmentData").mockReturnValueOnce(written.promise);
  const upkeep = new StoreMaintenance(node.context);
  const keys = Array.from({ length: 12 }, (_key, n) => `k${n}`);
  applyAll(
    machine,
    keys.map((key) => put(key, "v".repeat(1_000_000))),
  );
  upkeep.runStep();
  const success = keys.map((key) => ({ kind: "put", key, value, lease: null, wantsFormer: false }) as const);
  const operation = { kind: "transaction", compare: [], success, failure: [] } as const;
  let result = machine.beginApply(machine.appliedIndex + 1, {
    kind: "operation",
    operation,
    request: null,
    routed: null,
  });
  while (result === null && !upkeep.mustPauseApplying) result = machine.resumeApply();
  expect([upkeep.mustPauseApplying, machine.isApplying]).toEqual([waits, waits && value === null]);
  written.resolve();
  await node.pass(1);
  expect(upkeep.mustPauseApplying).toBe(false);
});

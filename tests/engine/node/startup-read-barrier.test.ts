import { expect, mock, spyOn, test } from "bun:test";
import type { LinearizableReads } from "../../../src/engine/node/linearizable-reads.ts";
import { StartupReadBarrier } from "../../../src/engine/node/startup-read-barrier.ts";
import type { RecoveredStorage } from "../../../src/engine/storage/storage.ts";
import { members } from "../raft/raft-values.ts";
import { FakeContext } from "./fake-context.ts";

const ONLY_VOTER = {
  id: 0,
  abstains: false,
  configuration: members([0], [1]),
  configurationIndex: 0,
  commitIndex: 0,
  lastLogIndex: 1,
};

test.each<[string, object, boolean]>([
  ["the only voter", {}, true],
  ["the first of three voters", { configuration: members([0, 1, 2]) }, false],
  ["a non-voter", { id: 1 }, false],
  ["a voter that abstains", { abstains: true }, false],
  ["the only voter of an uncommitted configuration", { configurationIndex: 1 }, false],
])("after a crash, whether %s resumes with its own log alone", (_, status, resumes) => {
  const raft = { status: () => ({ ...ONLY_VOTER, ...status }) };
  const { context, machine } = Object.assign(new FakeContext(), { raft });
  const reads = { lowestReadIndexSinceStartup: Infinity };
  const recovered = { committed: { index: 0, coversServed: false } } as RecoveredStorage;
  const readBarrier = new StartupReadBarrier(context, reads as LinearizableReads, recovered);
  expect(readBarrier.hasCaughtUpAfterRestart).toBe(false);
  machine.skipNonCommandEntry(1);
  expect(readBarrier.hasCaughtUpAfterRestart).toBe(resumes);
  reads.lowestReadIndexSinceStartup = 1;
  expect(readBarrier.hasCaughtUpAfterRestart).toBe(true);
});

test.each([
  ["has reached its read index saves that this covers what it has served", 3, [3, true]],
  ["has not reached its read index saves only what it has applied", 4, [1, false]],
  ["has no read index saves only what it has applied", Infinity, [1, false]],
] as const)(
  "P12: after a crash, the clean stop of a server that %s",
  async (_, lowestReadIndexSinceStartup, [index, coversServed]) => {
    const status = { ...ONLY_VOTER, configuration: members([0, 1, 2]) };
    const { context, machine } = Object.assign(new FakeContext(), {
      raft: { status: () => status, termAt: () => 1 },
    });
    const save = spyOn(context.storage, "saveCommitIndex");
    const readBarrier = new StartupReadBarrier(
      context,
      { lowestReadIndexSinceStartup } as LinearizableReads,
      {} as RecoveredStorage,
    );
    status.commitIndex = 3;
    machine.skipNonCommandEntry(1);
    await readBarrier.saveCommitIndexOnShutdown();
    expect(save.mock.calls).toEqual([[{ index, term: 1 }, coversServed, true]]);
  },
);

test("P12: after a crash, a server asks for read indexes, with pauses, until it has reached one", async () => {
  const status = { ...ONLY_VOTER, configuration: members([0, 1, 2]), leaderId: 1 };
  const node = Object.assign(new FakeContext(), { raft: { status: () => status, termAt: () => 1 } });
  const reads = { lowestReadIndexSinceStartup: Infinity, waitUntilReadable: mock(async () => {}) };
  const readBarrier = new StartupReadBarrier(
    node.context,
    reads as unknown as LinearizableReads,
    {} as RecoveredStorage,
  );
  const askedAfter = async (ms: number): Promise<number> => {
    await node.pass(ms);
    readBarrier.runHousekeeping(node.context.raft.status());
    return reads.waitUntilReadable.mock.calls.length;
  };
  expect([await askedAfter(0), await askedAfter(49), await askedAfter(1)]).toEqual([1, 1, 2]);
  reads.lowestReadIndexSinceStartup = 1;
  node.machine.skipNonCommandEntry(1);
  expect(await askedAfter(50)).toBe(2);
});

test("a commit index that was ahead of the disk is saved once its entry is durable", async () => {
  const status = { ...ONLY_VOTER, configuration: members([0, 1, 2]), leaderId: 1, durableIndex: 0 };
  const node = Object.assign(new FakeContext(), { raft: { status: () => status, termAt: () => 1 } });
  const save = spyOn(node.context.storage, "saveCommitIndex");
  const reads = { lowestReadIndexSinceStartup: 0 } as LinearizableReads;
  const readBarrier = new StartupReadBarrier(node.context, reads, {} as RecoveredStorage);
  status.commitIndex = 1;
  readBarrier.runHousekeeping(node.context.raft.status());
  await node.pass(100);
  expect(save).not.toHaveBeenCalled();
  status.durableIndex = 1;
  readBarrier.onLogPersisted();
  await node.pass(100);
  expect(save.mock.calls).toEqual([[{ index: 1, term: 1 }, false, false]]);
});

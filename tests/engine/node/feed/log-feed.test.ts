import { expect, test } from "bun:test";
import { prefixKeyRange } from "../../../../src/engine/kv/key-range.ts";
import { LogFeedForBackups } from "../../../../src/engine/node/feed/log-feed.ts";
import { put } from "../../kv/command-arbitrary.ts";
import { Stamped } from "../../kv/history/stamped.ts";
import { FakeContext } from "../fake-context.ts";

class Context extends FakeContext {
  override readonly machine = new Stamped();
  readonly raft = { status: () => ({ lastLogIndex: 0 }) };
}

test("a mark has the time of its own entry while the next entry runs in steps", () => {
  const { machine, context } = new Context();
  const feed = new LogFeedForBackups(context);
  for (let index = 1; index <= 100; index++) {
    machine.put(`k${index}`, "v", 1000 + index);
    feed.onEntryApplied({ index, term: 1, payload: { kind: "command", command: Buffer.alloc(0) } }, null);
  }
  const operation = { kind: "delete", range: prefixKeyRange("k"), wantsFormer: false } as const;
  machine.beginApply(101, { kind: "operation", operation, request: null, routed: null, timeMs: 5000 });
  expect(machine.isApplying).toBe(true);
  expect(feed.currentStateSummary).toMatchObject({ index: 100, timeMs: 1100, keys: 100 });
  while (machine.isApplying) machine.resumeApply();
  expect(feed.currentStateSummary).toMatchObject({ index: 101, timeMs: 5000, keys: 0 });
});

test("the newest 4096 marks are kept, one for each index", () => {
  const { machine, context } = new Context();
  const feed = new LogFeedForBackups(context);
  for (let index = 1; index <= 4097; index++) {
    machine.put("k", "v", 1000 + index);
    feed.rememberCurrentStateSummary();
    feed.rememberCurrentStateSummary();
  }
  expect(feed.stateSummaryAt(1)).toBeNull();
  expect(feed.stateSummaryAt(2)).toMatchObject({ index: 2, timeMs: 1002 });
});

test("K7: only a write from before the start may be older than the lag says", () => {
  const raft = { status: () => ({ lastLogIndex: 2 }) };
  const feed = new LogFeedForBackups(Object.assign(new FakeContext(), { raft }).context);
  const mayLagMoreAt = (index: number): boolean | undefined => {
    feed.archiveProgress.tryRecordAgentReport({ agentId: "a", archivedIndex: index - 1, neededIndex: index });
    feed.onEntryApplied(
      { index, term: 1, payload: { kind: "command", command: Buffer.alloc(0) } },
      put("k", "v"),
    );
    feed.publishAppliedEntries();
    return feed.archiveProgress.statuses()[0]?.mayLagMore;
  };
  expect([mayLagMoreAt(2), mayLagMoreAt(3)]).toEqual([true, false]);
});

test("a reader that has every applied entry gets the present mark, and one that is further ahead gets none", async () => {
  const raft = { status: () => ({ lastLogIndex: 1, firstCachedIndex: 1, durableIndex: 1 }) };
  const { machine, context } = Object.assign(new FakeContext(), { raft });
  const feed = new LogFeedForBackups(context);
  machine.apply(1, put("k", "v"));
  expect(await feed.read(2)).toMatchObject({ entries: [], stateSummary: { index: 1, keys: 1 } });
  expect(await feed.read(3)).toEqual({ entries: [], stateSummary: null });
});

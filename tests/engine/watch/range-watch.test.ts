import { fullGC, heapStats } from "bun:jsc";
import { expect, mock, test } from "bun:test";
import { prefixKeyRange, singleKeyRange } from "../../../src/engine/kv/key-range.ts";
import { KvStateMachine } from "../../../src/engine/kv/state-machine.ts";
import {
  CHANGE_OVERHEAD_BYTES,
  RangeWatch,
  type WatchReceiver,
} from "../../../src/engine/watch/range-watch.ts";
import { WatchHub, type WatchSubscriber } from "../../../src/engine/watch/watch-hub.ts";
import { putMany } from "../kv/command-arbitrary.ts";
import { applyAll, loaded, sectionsOf } from "../kv/machines.ts";
import { longTest } from "../../long-test.ts";

const NO_IDS = { request: null, routed: null };

/** A store that puts "a1", "a2" …, and a client that notes what it gets. */
class Fixture {
  readonly machine = new KvStateMachine();
  readonly hub: WatchHub;
  readonly got: string[] = [];
  #wake = (): void => {};
  isDrained = true;
  value = "";
  /** How often a watch has waited before it read a part of the history. */
  parts = 0;

  constructor(maxSliceBytes?: number) {
    this.hub = new WatchHub(this.machine, maxSliceBytes);
  }

  put(...keys: readonly string[]): void {
    for (const key of keys) {
      this.machine.apply(this.machine.appliedIndex + 1, { kind: "put", key, value: this.value, ...NO_IDS });
    }
    this.hub.onEntriesApplied();
  }

  compact(revision: number): void {
    this.machine.apply(this.machine.appliedIndex + 1, { kind: "compact", revision, ...NO_IDS });
    this.hub.onEntriesApplied();
  }

  watch(prefix: string, startRevision: number): RangeWatch {
    const receiver: WatchReceiver = {
      isDrained: true,
      whenDrained: (action) => {
        this.parts += 1;
        if (this.isDrained) action();
        else this.#wake = action;
      },
      sendToClient: (changes) =>
        this.got.push([...changes].map(({ key, modRevision }) => `${key}@${modRevision}`).join()),
      onCaughtUp: () => this.got.push("caught up"),
      onCompacted: (revision) => this.got.push(`compacted at ${revision}`),
    };
    Object.defineProperty(receiver, "isDrained", { get: () => this.isDrained });
    const watch = new RangeWatch(this.hub, prefixKeyRange(prefix), startRevision, receiver);
    watch.start();
    return watch;
  }

  /** Lets the waiting watch take one step. */
  step(): void {
    this.#wake();
  }

  drain(): void {
    this.isDrained = true;
    this.#wake();
  }
}

test("W1: a watch gets the past from its start on, and then each change", () => {
  const fixture = new Fixture();
  fixture.put("a1", "b1", "a2", "a3");
  fixture.watch("a", 3);
  fixture.put("a4", "b2");
  expect(fixture.got).toEqual(["a2@4,a3@5", "caught up", "a4@6"]);
});

test("a watch that starts in the future gets nothing before", () => {
  const fixture = new Fixture();
  fixture.watch("a", 4);
  fixture.put("a1");
  fixture.put("a2", "a3", "a4");
  expect(fixture.got).toEqual(["caught up", "a3@4,a4@5"]);
});

longTest("a long history is read in parts, so that it delays nothing else", () => {
  const fixture = new Fixture();
  const { segments } = fixture.machine.store;
  segments.tuning = { ...segments.tuning, stepKeys: 16 };
  const keys = Array.from({ length: 2000 }, (_, at) => `a${at}`);
  const others = Array.from({ length: 20_000 }, (_, at) => `b${at}`);
  fixture.put(...keys, ...others, "a2");
  fixture.watch("a", 2002);
  expect(fixture.parts).toBeGreaterThan(1);
  expect(fixture.got).toEqual(["a2@22002", "caught up"]);
});

test("W2: many large changes at once come in several messages, each with whole revisions", () => {
  const fixture = new Fixture();
  fixture.watch("a", 0);
  fixture.value = "x".repeat(300_000);
  fixture.put("a1", "a2", "a3", "a4");
  // The watch is in step already when they are compacted.
  fixture.compact(5);
  expect(fixture.got).toEqual(["caught up", "a1@2,a2@3", "a3@4,a4@5"]);
});

test("a watch that has missed little does not read the history", () => {
  const fixture = new Fixture();
  fixture.put("a1", ...Array.from({ length: 20_000 }, (_, at) => `b${at}`), "a2");
  fixture.watch("a", 2);
  expect(fixture.parts).toBe(1);
  expect(fixture.got).toEqual(["a1@2,a2@20003", "caught up"]);
});

test("W1: a client that reads slowly continues where it was", () => {
  const fixture = new Fixture();
  fixture.watch("a", 0);
  fixture.isDrained = false;
  fixture.put("a1");
  fixture.put("a2");
  expect(fixture.got).toEqual(["caught up"]);
  fixture.drain();
  fixture.put("a3");
  expect(fixture.got).toEqual(["caught up", "a1@2,a2@3", "caught up", "a3@4"]);
});

test("W3: a watch works from the compacted revision on, and ends before it", () => {
  const fixture = new Fixture();
  fixture.put("a1", "a2", "a3");
  fixture.compact(3);
  fixture.watch("a", 3);
  fixture.watch("a", 2);
  expect(fixture.got).toEqual(["a2@3,a3@4", "caught up", "compacted at 3"]);
});

test("a watch that is removed and added again while it is told of a change is told once", () => {
  const { machine, hub } = new Fixture();
  let calls = 0;
  const watch: WatchSubscriber = {
    range: prefixKeyRange("a"),
    onChanges: () => {
      calls += 1;
      hub.remove(watch);
      if (calls < 5) hub.add(watch);
    },
    onFellBehind: () => {},
  };
  hub.add(watch);
  machine.apply(1, { kind: "put", key: "a1", value: "", ...NO_IDS });
  hub.onEntriesApplied();
  expect(calls).toBe(1);
});

function countSets(): number {
  fullGC();
  return heapStats().objectTypeCounts["Set"] ?? 0;
}

longTest("I3: ranges that are not watched any more take no memory", () => {
  const fixture = new Fixture();
  const before = countSets();
  for (let n = 0; n < 1000; n += 1) fixture.watch(`lock ${n}`, 0).close();
  // Each watched range has one.
  expect(countSets() - before).toBeLessThan(100);
  fixture.put("lock 1");
  expect(fixture.got).toEqual(Array.from({ length: 1000 }, () => "caught up"));
});

test("W1: the watch of a single key gets its changes when no range is watched", () => {
  const fixture = new Fixture();
  const changed = mock();
  fixture.hub.add({ range: singleKeyRange("a"), onChanges: changed, onFellBehind: () => {} });
  fixture.put("a", "b");
  expect(changed.mock.calls.map(([changes, revision]) => [[...changes], revision])).toMatchObject([
    [[{ key: "a" }], 3],
  ]);
});

test("W1: a watch that falls behind is not ended by the compaction of changes that did not concern it", () => {
  const fixture = new Fixture();
  const watch = fixture.watch("a", 0);
  fixture.put("b1", "b2");
  fixture.compact(3);
  fixture.isDrained = false;
  fixture.put("a1");
  expect(watch.isSyncedTo(4)).toBe(false);
  fixture.drain();
  expect([fixture.got, watch.isSyncedTo(4)]).toEqual([["caught up", "a1@4", "caught up"], true]);
});

test("W1: a watch ends as compacted when a snapshot replaces changes that it has not got", () => {
  const [leader, follower] = [new Fixture(), new Fixture()];
  follower.watch("a", 0);
  leader.put("a1", "a2");
  leader.compact(3);
  follower.machine.restore(loaded(sectionsOf(leader.machine), 3));
  follower.hub.onEntriesApplied();
  expect(follower.got).toEqual(["caught up", "compacted at 3"]);
});

test("a watch without a start begins after the present revision, and knows no revision before its start", () => {
  const fixture = new Fixture();
  fixture.put("a1");
  const [now, later] = [fixture.watch("a", 0), fixture.watch("b", 4)];
  expect([now.isSyncedTo(2), later.isSyncedTo(2), later.isSyncedTo(3)]).toEqual([true, false, true]);
  fixture.put("a2");
  expect([fixture.got, fixture.hub.deliveredRevision]).toEqual([["caught up", "caught up", "a2@3"], 3]);
});

test("a closed watch gets nothing more, in step or behind, and others of the same range go on", () => {
  const fixture = new Fixture();
  const [first, second] = [fixture.watch("a", 0), fixture.watch("a", 0)];
  first.close();
  fixture.put("a1");
  fixture.isDrained = false;
  fixture.put("a2");
  second.close();
  fixture.drain();
  expect([fixture.got, first.isSyncedTo(3)]).toEqual([["caught up", "caught up", "a1@2"], false]);
});

test("W3: a slow watch ends when its next change is compacted while it waits", () => {
  const fixture = new Fixture();
  fixture.isDrained = false;
  fixture.put("a1", "a2");
  fixture.watch("a", 2);
  fixture.compact(3);
  fixture.drain();
  expect(fixture.got).toEqual(["compacted at 3"]);
});

test("W2: a part of the history ends with the revision that exceeds the limit", () => {
  const fixture = new Fixture(CHANGE_OVERHEAD_BYTES + 4);
  fixture.value = "xx";
  fixture.put("a1");
  applyAll(fixture.machine, [putMany(["a2", "a3"].map((key) => [key, ""]))]);
  fixture.put("a4");
  fixture.watch("a", 2);
  expect(fixture.got).toEqual(["a1@2,a2@3,a3@3", "a4@4", "caught up"]);
});

test("new changes whose keys and values are exactly at the limit come in one message", () => {
  const fixture = new Fixture(9);
  fixture.value = "x";
  fixture.watch("a", 0);
  fixture.put("a1", "a2", "a3");
  expect(fixture.got).toEqual(["caught up", "a1@2,a2@3,a3@4"]);
});

test.each([
  [3, ["a2@3"]],
  [4, ["compacted at 4"]],
])("W1: a watch that knows revision 2 meets a snapshot that is compacted at %d", (revision, got) => {
  const [leader, follower] = [new Fixture(), new Fixture()];
  const single = { range: singleKeyRange("b"), onChanges: mock(), onFellBehind: mock() };
  follower.hub.add(single);
  follower.watch("a", 0);
  follower.put("a1");
  leader.put("a1", "a2", "c");
  leader.compact(revision);
  follower.machine.restore(loaded(sectionsOf(leader.machine), 4));
  follower.hub.onEntriesApplied();
  follower.put("a3", "b");
  const isInStep = revision === 3;
  expect(follower.got.slice(2)).toEqual(isInStep ? [...got, "a3@5"] : got);
  expect(single.onChanges).toHaveBeenCalledTimes(Number(isInStep));
  expect(single.onFellBehind).toHaveBeenCalledTimes(Number(!isInStep));
});

test("W1: ranges with the same start and different ends get their own changes", () => {
  const fixture = new Fixture();
  const counts: number[] = [];
  for (const end of ["b", "c", null]) {
    fixture.hub.add({
      range: { start: "a", end },
      onChanges: ({ length }) => counts.push(length),
      onFellBehind: () => {},
    });
  }
  fixture.put("a", "b", "c");
  expect(counts).toEqual([1, 2, 3]);
});

test("a watch that is closed as soon as it has caught up gets no change", () => {
  const fixture = new Fixture();
  const receiver = {
    isDrained: true,
    whenDrained: mock(),
    sendToClient: mock(),
    onCompacted: mock(),
    onCaughtUp: () => watch.close(),
  };
  const watch: RangeWatch = new RangeWatch(fixture.hub, singleKeyRange("a"), 0, receiver);
  watch.start();
  fixture.put("a");
  expect(receiver.sendToClient).not.toHaveBeenCalled();
});

test("a watch is counted until it is closed, however often", () => {
  const fixture = new Fixture();
  const [watch] = [fixture.watch("a", 0), fixture.watch("b", 0)];
  expect(fixture.hub.metricCounts.watches).toBe(2);
  watch.close();
  watch.close();
  expect(fixture.hub.metricCounts.watches).toBe(1);
});

test("W1: a watch that is in step sends again what its receiver has dropped", () => {
  const fixture = new Fixture();
  const watch = fixture.watch("a", 0);
  fixture.put("a1", "a2");
  watch.rewind(3);
  fixture.put("a3");
  expect(fixture.got).toEqual(["caught up", "a1@2,a2@3", "a2@3", "caught up", "a3@4"]);
});

test("W1: so does a watch that is in the middle of a part of the history", () => {
  const fixture = new Fixture();
  const { segments } = fixture.machine.store;
  segments.tuning = { ...segments.tuning, stepKeys: 1 };
  fixture.put("a1", "a2", "a3");
  fixture.isDrained = false;
  const watch = fixture.watch("a", 3);
  fixture.step();
  expect(fixture.got).toEqual([]);
  watch.rewind(2);
  fixture.drain();
  expect(fixture.got).toEqual(["a1@2,a2@3,a3@4", "caught up"]);
});

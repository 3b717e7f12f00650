import { expect, test } from "bun:test";
import { requireDefined } from "../../../src/base/assert.ts";
import { entriesByteLength } from "../../../src/engine/raft/entry.ts";
import type { LogFetchFromDisk } from "../../../src/engine/raft/batch.ts";
import { termsOf } from "../../../src/engine/raft/persistent-state.ts";
import { Raft } from "../../../src/engine/raft/raft.ts";
import { LOG_ORIGIN } from "../../../src/engine/raft/snapshot-position.ts";
import {
  accepted,
  appendsIn,
  hardState,
  installSnapshot,
  logOf,
  members,
  refused,
  shapeOf,
} from "./raft-values.ts";
import { TestServer } from "./harness.ts";

const LOG = logOf(1, 1, 1, 1, 1, 1, 1, 1);

/** The leader of term 2, with the no-op at 9. Follower 1 has everything, and follower 2 has not answered. */
function leaderWith(windowBytes: number): TestServer {
  const leader = new TestServer({ log: LOG, options: { windowBytes, maxBatchEntries: 3 } }).elect();
  leader.acceptAll(1);
  leader.runTurn((raft) => raft.reportApplied(9));
  return leader;
}

/** Lets follower 2 answer a heartbeat, and refuse the probe after it, because its log ends at `lastIndex`. */
function returnWith(leader: TestServer, lastIndex: number): void {
  leader.tick(3);
  for (const request of appendsIn(leader.drainOutbox(), 2).filter(({ entries }) => entries.length === 0))
    leader.receive(2, request, accepted(2));
  if (fetchesOf(leader).length > 0) answer(leader);
  for (const request of appendsIn(leader.drainOutbox(), 2))
    leader.receive(2, request, refused(2, [lastIndex + 1, 0]));
}

function fetchesOf(server: TestServer): readonly LogFetchFromDisk[] {
  return server.batches.flatMap(({ logFetches }) => logFetches);
}

function answer(leader: TestServer, isReadable = true): void {
  const fetch = requireDefined(fetchesOf(leader).at(-1), "a fetch");
  const all = [...LOG, { index: 9, term: 2, payload: { kind: "noop" } } as const];
  const { index, term } = all[fetch.from - 2] ?? LOG_ORIGIN;
  const read = { previousPosition: { index, term }, entries: all.slice(fetch.from - 1, fetch.through) };
  leader.runTurn((raft) => raft.handleFetchedEntries(fetch, isReadable ? read : null));
}

function windowStartOf(server: TestServer): number {
  server.runTurn(() => {});
  return server.status.firstCachedIndex;
}

function snapshotsIn(leader: TestServer): number {
  return leader.drainOutbox().filter(({ request }) => request.kind === "installSnapshot").length;
}

test("an entry leaves the memory only when it is applied and durable", () => {
  const leader = leaderWith(0);
  leader.propose("a", "b");
  leader.runTurn((raft) => raft.reportApplied(11));
  expect(windowStartOf(leader)).toBe(10);
  leader.runTurn((raft) => raft.reportApplied(10));
  leader.persist();
  expect([windowStartOf(leader), leader.termAt(3), leader.status.firstLogIndex]).toEqual([11, 1, 1]);
});

test("a leader keeps entries for a follower that lags, but only as many as fit the window", () => {
  const leader = new TestServer({ options: { windowBytes: 8000 } }).lead();
  const write = (count: number): void => {
    leader.propose(...Array.from({ length: count }, () => "x"));
    leader.persist();
    leader.acceptAll(1);
    leader.runTurn((raft) => raft.reportApplied(raft.status().commitIndex));
  };
  write(10);
  expect(windowStartOf(leader)).toBe(2);
  write(100);
  expect(leader.status.lastLogIndex + 1 - windowStartOf(leader)).toBeWithin(10, 20);
});

test("a follower that is down costs no reads", () => {
  const leader = leaderWith(0);
  for (let ticks = 0; ticks < 10; ticks++) {
    leader.tick();
    leader.acceptAll(1);
  }
  expect(fetchesOf(leader)).toEqual([]);
});

test.each([
  ["in the log", 0],
  ["discarded", 9],
])("S7: a follower catches up from entries that are on disk and %s", (_, through) => {
  const leader = leaderWith(0);
  leader.compact(through);
  returnWith(leader, 2);
  const sent: string[] = [];
  for (let round = 0; round < 3; round++) {
    answer(leader);
    sent.push(
      ...appendsIn(leader.acceptAll(), 2)
        .filter(({ entries }) => entries.length > 0)
        .map(shapeOf),
    );
  }
  expect(sent).toEqual(["2+3", "5+3", "8+1"]);
  expect(leader.runTurn((raft) => raft.matchOrSnapshotIndexes.get(2))).toBe(9);
});

test("an empty follower gets the snapshot without a fetch", () => {
  const leader = leaderWith(0);
  leader.compact(5);
  returnWith(leader, 0);
  expect([snapshotsIn(leader), fetchesOf(leader).filter(({ from }) => from === 1)]).toEqual([1, []]);
});

test("P13: an unreadable entry costs a snapshot, as soon as one covers it, and never the leader", () => {
  const leader = leaderWith(0);
  returnWith(leader, 2);
  answer(leader, false);
  expect([snapshotsIn(leader), leader.status.role]).toEqual([0, "leader"]);
  leader.compact(0);
  leader.tick(3);
  expect(snapshotsIn(leader)).toBe(1);
});

test("R5: a follower that has lost acknowledged entries gets the snapshot if the leader has discarded them", () => {
  const leader = leaderWith(0);
  returnWith(leader, 2);
  answer(leader);
  leader.acceptAll();
  leader.compact(9);
  answer(leader);
  for (const request of appendsIn(leader.drainOutbox(), 2)) leader.receive(2, request, refused(2, [4, 0]));
  expect(snapshotsIn(leader)).toBe(1);
});

test("an answer is dropped if the server no longer leads", () => {
  const leader = leaderWith(0);
  returnWith(leader, 2);
  leader.runTurn((raft) => raft.resignLeadership("stepDown"));
  leader.drainOutbox();
  answer(leader);
  expect(leader.drainOutbox()).toEqual([]);
});

/** A server whose start has left the entries up to 7 on the disk. */
function restarted(): Raft {
  const options = {
    id: 0,
    electionTimeoutMinTicks: 4,
    electionTimeoutMaxTicks: 8,
    heartbeatTicks: 1,
    maxBatchEntries: 4,
    maxBatchBytes: 1000,
    maxInflight: 1,
    maxEntriesPerApplyBatch: 4,
    windowBytes: 0,
    randomInt: (min: number) => min,
  };
  const older = { terms: termsOf({ base: LOG_ORIGIN, entries: LOG.slice(0, 7) }), configurations: [] };
  const log = { base: LOG_ORIGIN, older, entries: LOG.slice(7) };
  const configuration = members([0, 1, 2]);
  return new Raft(options, {
    hardState: hardState(1),
    log,
    snapshot: LOG_ORIGIN,
    configuration,
    commitIndex: 8,
  });
}

test("a start replays the log in batches, and fetches the next one only when the last is applied", () => {
  const raft = restarted();
  const batches: number[][] = [];
  for (const through of [4, 7]) {
    const fetch = requireDefined(raft.takeBatch().logFetches[0], "a fetch");
    expect(raft.hasCommittedEntriesToDeliver).toBe(false);
    raft.handleFetchedEntries(fetch, {
      previousPosition: LOG_ORIGIN,
      entries: LOG.slice(fetch.from - 1, fetch.through),
    });
    batches.push(raft.takeBatch().committed.map(({ index }) => index));
    if (through === 4)
      expect([raft.hasCommittedEntriesToDeliver, raft.takeBatch().logFetches]).toEqual([false, []]);
    raft.reportApplied(through);
  }
  batches.push(raft.takeBatch().committed.map(({ index }) => index));
  expect(batches).toEqual([[1, 2, 3, 4], [5, 6, 7], [8]]);
});

test.each([false, true])(
  "a replay needs each entry, unless a snapshot has replaced the log (%p)",
  (isReplaced) => {
    const raft = restarted();
    const fetch = requireDefined(raft.takeBatch().logFetches[0], "a fetch");
    if (isReplaced) raft.handleRequest(1, installSnapshot(2, [20, 2]));
    expect(raft.handleFetchedEntries(fetch, null)).toBe(isReplaced);
  },
);

test("S7: one fetch fills all messages that may be in flight, so that a follower gains on a busy leader", () => {
  const maxBatchBytes = entriesByteLength(LOG.slice(0, 1));
  const options = { windowBytes: 0, maxBatchEntries: 10, maxBatchBytes, maxInflight: 3 };
  const leader = new TestServer({ log: LOG, options }).elect();
  leader.acceptAll(1);
  leader.runTurn((raft) => raft.reportApplied(9));
  returnWith(leader, 2);
  const rounds = [0, 1].map(() => {
    answer(leader);
    return appendsIn(leader.acceptAll(), 2)
      .filter(({ entries }) => entries.length > 0)
      .map(shapeOf);
  });
  expect(rounds).toEqual([["2+1"], ["3+1", "4+1", "5+1"]]);
});

test("entries leave the memory in bulk, not one at each write", () => {
  // A sixteenth of this window holds almost four entries.
  const leader = new TestServer({ options: { windowBytes: 16 * 1900 } }).lead();
  const cachedCounts = Array.from({ length: 10 }, () => {
    leader.propose("x");
    leader.persist();
    leader.acceptAll();
    leader.runTurn((raft) => raft.reportApplied(raft.status().commitIndex));
    return leader.status.lastLogIndex + 1 - windowStartOf(leader);
  });
  expect(cachedCounts).toEqual([2, 3, 4, 5, 6, 7, 3, 4, 5, 6]);
});

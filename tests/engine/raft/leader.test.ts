import { describe, expect, test } from "bun:test";
import { requireDefined } from "../../../src/base/assert.ts";
import { entryByteLength, type MemberId } from "../../../src/engine/raft/entry.ts";
import type { AppendEntries } from "../../../src/engine/raft/message.ts";
import { TestServer } from "./harness.ts";
import { textCommand } from "../../../src/sim/scenario/text-command.ts";
import {
  accepted,
  appendEntries,
  appendsIn,
  logOf,
  refused,
  requestVote,
  shapeOf,
  voteReply,
} from "./raft-values.ts";

const fiveVoters = { voters: [0, 1, 2, 3, 4] };

/** Removes everything from the outbox and returns the AppendEntries for `to`. */
function sentTo(leader: TestServer, to: MemberId): readonly AppendEntries[] {
  return appendsIn(leader.drainOutbox(), to);
}

/** Empties the outbox and returns the only AppendEntries with entries for `to`. */
function theAppend(leader: TestServer, to: MemberId): AppendEntries {
  const appends = sentTo(leader, to).filter(({ entries }) => entries.length > 0);
  expect(appends).toHaveLength(1);
  return requireDefined(appends[0], "an AppendEntries");
}

/** Returns how many ticks a new leader continues to lead while only `followers` reply. */
function ticksLed(followers: readonly MemberId[], reply = accepted(1)): number {
  const leader = new TestServer(fiveVoters).lead();
  leader.drainOutbox();
  for (let ticks = 0; ticks < 100; ticks += 1) {
    if (leader.status.role !== "leader") return ticks;
    leader.tick();
    for (const { to, request } of leader.drainOutbox()) {
      if (leader.status.role !== "leader") break;
      if (followers.includes(to)) leader.receive(to, request, reply);
    }
  }
  return 100;
}

describe("commitment", () => {
  test("R2, Raft §8: a new leader appends a no-op of its own term and sends it at once", () => {
    const leader = new TestServer({ log: logOf(1, 1, 2) }).elect();
    expect(leader.log[3]).toEqual({ index: 4, term: 3, payload: { kind: "noop" } });
    expect(leader.status).toMatchObject({ noopIndex: 4, lastLogIndex: 4, commitIndex: 0 });
    expect(theAppend(leader, 1)).toMatchObject({ prevLogIndex: 3, prevLogTerm: 2, leaderCommit: 0 });
  });

  test("R1, Raft §5.4.2: an entry of an earlier term on a majority is committed only together with one of the current term", () => {
    const leader = new TestServer({ log: logOf(1, 1, 2), options: { maxBatchEntries: 3 } }).elect();
    leader.receive(1, theAppend(leader, 1), refused(3, [1, 0]));
    const old = theAppend(leader, 1);
    expect(shapeOf(old)).toBe("0+3");
    leader.receive(1, old, accepted(3));
    expect(leader.status.commitIndex).toBe(0);
    leader.receive(1, theAppend(leader, 1), accepted(3));
    expect(leader.status.commitIndex).toBe(4);
    expect(leader.committedEntries.map(({ index }) => index)).toEqual([1, 2, 3, 4]);
  });

  test("Raft §5.3: an entry is committed once a majority holds it", () => {
    const leader = new TestServer(fiveVoters).lead();
    leader.propose("a");
    leader.persist();
    const sent = leader.drainOutbox();
    for (const [follower, committed] of [
      [1, 1],
      [2, 2],
      [3, 2],
    ] as const) {
      leader.receive(follower, requireDefined(appendsIn(sent, follower)[0], "an AppendEntries"), accepted(1));
      expect(leader.status.commitIndex).toBe(committed);
    }
  });

  test("R9, dissertation §10.2.1: a leader sends entries in parallel with its own fsync", () => {
    const leader = new TestServer().lead();
    leader.propose("a");
    const batch = requireDefined(leader.batches.at(-1), "the proposal's batch");
    expect(batch.diskWrites?.writes).toHaveLength(1);
    expect(batch.requests.map(({ to }) => to)).toEqual([1, 2]);
  });

  test("R9: a leader counts itself only after its own fsync", () => {
    const leader = new TestServer().lead();
    leader.propose("a");
    leader.receive(1, theAppend(leader, 1), accepted(1));
    expect(leader.status.commitIndex).toBe(1);
    leader.persist();
    expect(leader.status.commitIndex).toBe(2);
  });

  test("R9: a majority without the leader can commit an entry before the leader's fsync ends", () => {
    const leader = new TestServer().lead();
    leader.propose("a");
    leader.acceptAll();
    expect(leader.disk.pendingBatchCount).toBe(1);
    expect(leader.status.commitIndex).toBe(2);
    expect(leader.committedEntries).toHaveLength(2);
  });

  test("I4: a batch returns a limited number of committed entries, and the next ones continue after them", () => {
    const terms = Array.from({ length: 25 }, () => 1);
    const leader = new TestServer({ log: logOf(...terms), options: { maxEntriesPerApplyBatch: 10 } }).lead();
    const portions = leader.batches.map(({ committed }) => committed.length).filter((count) => count > 0);
    expect(portions).toEqual([10, 10, 6]);
    expect(leader.committedEntries).toEqual([...leader.log]);
  });

  test("I4: a batch returns a limited number of bytes of committed entries, but at least one entry", () => {
    const terms = Array.from({ length: 7 }, () => 1);
    const committedAtOnce = (maxBatchBytes: number): readonly number[] => {
      const leader = new TestServer({ log: logOf(...terms), options: { maxBatchBytes } }).lead();
      expect(leader.committedEntries).toEqual([...leader.log]);
      return leader.batches.map(({ committed }) => committed.length).filter((count) => count > 0);
    };
    const entryBytes = entryByteLength(requireDefined(logOf(1)[0], "an entry"));
    expect(committedAtOnce(3 * entryBytes)).toEqual([3, 3, 2]);
    expect(committedAtOnce(1)).toEqual([1, 1, 1, 1, 1, 1, 1, 1]);
  });
});

describe("proposals", () => {
  test("Raft §5.3: all proposals of one turn share one write, and one AppendEntries per follower", () => {
    const leader = new TestServer().lead();
    leader.propose(...Array.from({ length: 50 }, (_, i) => `command ${i}`));
    const { requests, diskWrites } = requireDefined(leader.batches.at(-1), "the proposals' batch");
    expect(requests.map(({ to }) => to)).toEqual([1, 2]);
    for (const request of appendsIn(requests)) expect(shapeOf(request)).toBe("1+50");
    expect(diskWrites?.sequence).toBe(leader.disk.hardState.currentTerm + 2);
    leader.persist();
    leader.acceptAll();
    expect(leader.committedEntries).toHaveLength(51);
  });

  test("dissertation §10.2.1: new proposals are sent before earlier ones are acknowledged", () => {
    const leader = new TestServer().lead();
    for (const text of ["a", "b", "c"]) leader.propose(text);
    expect(sentTo(leader, 2).map(shapeOf)).toEqual(["1+1", "2+1", "3+1"]);
  });

  test("Raft §5.1: only a leader accepts a proposal; other servers name the leader they know", () => {
    const follower = new TestServer();
    const propose = () => follower.runTurn((raft) => raft.propose(textCommand("a")));
    expect(propose()).toEqual({ kind: "notLeader", leaderId: null });
    follower.answerTo(appendEntries(1, [0, 0], { leaderId: 2 }));
    expect(propose()).toEqual({ kind: "notLeader", leaderId: 2 });
    follower.tick(10);
    expect(propose()).toEqual({ kind: "notLeader", leaderId: null });
    const leader = new TestServer().lead();
    expect(leader.runTurn((raft) => raft.propose(textCommand("a")))).toEqual({
      kind: "accepted",
      index: 2,
      term: 1,
    });
  });
});

describe("late, repeated and unexpected replies", () => {
  test("R5: an older success that arrives after a newer one does not reduce matchIndex", () => {
    const leader = new TestServer().lead();
    leader.propose("a");
    leader.propose("b");
    leader.persist();
    const [first, second] = sentTo(leader, 1);
    leader.receive(1, requireDefined(second, "the second"), accepted(1));
    expect(leader.status.commitIndex).toBe(3);
    leader.receive(1, requireDefined(first, "the first"), accepted(1));
    leader.tick(3);
    expect(sentTo(leader, 1).at(-1)).toMatchObject({ prevLogIndex: 3, entries: [], leaderCommit: 3 });
  });

  test("R5: a late refusal of entries that are known to match changes nothing", () => {
    const leader = new TestServer().lead();
    leader.propose("a");
    leader.propose("b");
    const [first, second] = sentTo(leader, 1);
    leader.receive(1, requireDefined(second, "the second"), accepted(1));
    leader.receive(1, requireDefined(first, "the first"), refused(1, [1, 0]));
    leader.propose("c");
    expect(sentTo(leader, 1).map(shapeOf)).toEqual(["3+1"]);
  });

  test("P4: a follower that refuses the last heartbeat has lost acknowledged entries, and is sent them again", () => {
    const leader = new TestServer().lead();
    leader.propose("a");
    leader.propose("b");
    for (const request of sentTo(leader, 1)) leader.receive(1, request, accepted(1));
    leader.tick(5);
    const heartbeat = requireDefined(sentTo(leader, 1).at(-1), "a heartbeat");
    expect(shapeOf(heartbeat)).toBe("3+0");
    leader.receive(1, heartbeat, refused(1, [2, 0]));
    expect(sentTo(leader, 1).map(shapeOf)).toEqual(["1+2"]);
    expect(leader.events.at(-1)).toEqual({ kind: "followerLostEntries", followerId: 1, matchIndex: 1 });
    leader.receive(1, heartbeat, refused(1, [2, 0]));
    expect(sentTo(leader, 1).map(shapeOf)).toEqual([]);
  });

  test("R5: a refusal of an older heartbeat does not prove that the follower lost entries", () => {
    const leader = new TestServer().lead();
    leader.propose("a");
    const appends = sentTo(leader, 1);
    leader.tick(5);
    const early = requireDefined(sentTo(leader, 1).at(-1), "a heartbeat");
    for (const request of appends) leader.receive(1, request, accepted(1));
    leader.tick(5);
    leader.drainOutbox();
    leader.receive(1, early, refused(1, [1, 0]));
    leader.propose("b");
    expect(sentTo(leader, 1).map(shapeOf)).toEqual(["2+1"]);
  });

  test("R5: a repeated reply counts once", () => {
    const leader = new TestServer(fiveVoters).lead();
    leader.propose("a");
    leader.persist();
    const request = theAppend(leader, 1);
    for (let i = 0; i < 3; i += 1) leader.receive(1, request, accepted(1));
    expect(leader.status).toMatchObject({ role: "leader", commitIndex: 1 });
    leader.propose("b");
    expect(sentTo(leader, 1).map(shapeOf)).toEqual(["2+1"]);
  });

  test("R5: a reply that arrives after its request was reported lost still counts, once", () => {
    const leader = new TestServer().lead();
    leader.propose("a");
    leader.persist();
    const request = theAppend(leader, 1);
    leader.reportRequestLost(1, request);
    leader.receive(1, request, accepted(1));
    expect(leader.status.commitIndex).toBe(2);
    leader.reportRequestLost(1, request);
    leader.propose("b");
    expect(sentTo(leader, 1).map(shapeOf).at(-1)).toBe("2+1");
  });

  test("R5: replies to requests from an earlier term as leader do not count", () => {
    const leader = new TestServer().lead();
    leader.propose("a");
    const old = theAppend(leader, 1);
    leader.answerTo(appendEntries(2, [1, 1]));
    leader.elect();
    expect(leader.status).toMatchObject({ role: "leader", currentTerm: 3, commitIndex: 1 });
    leader.receive(1, old, accepted(1));
    leader.receive(2, old, accepted(1));
    leader.reportRequestLost(1, old);
    expect(leader.status.commitIndex).toBe(1);
  });

  test("Raft §5.3: replies of servers that are not members do not count", () => {
    const leader = new TestServer(fiveVoters).lead();
    leader.propose("a");
    leader.persist();
    const request = theAppend(leader, 1);
    for (const stranger of [97, 98, 99]) leader.receive(stranger, request, accepted(1));
    expect(leader.status.commitIndex).toBe(1);
  });

  test("Raft §5.2: a leader refuses an AppendEntries of its own term and reports it as an event", () => {
    const leader = new TestServer().lead();
    const before = leader.status;
    const request = appendEntries(1, [1, 1], { leaderId: 99, terms: [1], leaderCommit: 2 });
    expect(leader.answerTo(request)).toEqual(refused(1));
    expect(leader.status).toEqual(before);
    expect(leader.events.at(-1)).toMatchObject({ kind: "refused", leaderId: 99, term: 1 });
  });
});

describe("E8: check-quorum", () => {
  test("E8, dissertation §6.2: a leader that reaches only a minority steps down after an election timeout", () => {
    expect(ticksLed([])).toBe(20);
    expect(ticksLed([3])).toBe(20);
  });

  test("E8: a leader that reaches a majority continues to lead, even if the followers refuse everything", () => {
    expect(ticksLed([3, 4])).toBe(100);
    expect(ticksLed([3, 4], refused(1))).toBe(100);
  });

  test("E8: a leader that stepped down keeps its term and waits for a whole election timeout", () => {
    const leader = new TestServer();
    leader.tick(10);
    leader.receive(1, requestVote(1, 0, [0, 0], { preVote: true }), voteReply(1, true));
    leader.persist();
    leader.tick(5);
    leader.receive(1, requestVote(1, 0, [0, 0]), voteReply(1, true));
    expect(leader.status.role).toBe("leader");
    leader.tick(20);
    expect(leader.status).toMatchObject({
      role: "follower",
      currentTerm: 1,
      leaderId: null,
      noopIndex: null,
    });
    expect(leader.events.at(-1)).toEqual({ kind: "becameFollower", term: 1, reason: "noQuorum" });
    leader.tick(9);
    expect(leader.status.role).toBe("follower");
    leader.tick();
    expect(leader.status.role).toBe("preCandidate");
  });
});

test("E11: a leader that was suspended sends heartbeats at once", () => {
  const leader = new TestServer().lead();
  leader.drainOutbox();
  leader.runTurn((raft) => raft.handleProcessPause());
  expect(leader.drainOutbox().map(({ to }) => to)).toEqual([1, 2]);
});

test("a leader reports the last entry that all its followers hold", () => {
  const leader = new TestServer().lead();
  leader.propose("x");
  expect(leader.runTurn((raft) => raft.minReachableMatchIndex)).toBe(1);
});

test("only a leader reports how far each follower is", () => {
  expect(new TestServer().runTurn((raft) => raft.matchOrSnapshotIndexes.size)).toBe(0);
  expect(new TestServer().lead().runTurn((raft) => raft.matchOrSnapshotIndexes.size)).toBe(2);
});

test("a reply of another kind than its request is an error", () => {
  const leader = new TestServer().elect();
  const append = theAppend(leader, 1);
  expect(() => leader.receive(1, append, voteReply(1, true))).toThrow("a reply of another kind");
  expect(() => leader.receive(1, requestVote(1, 0, [0, 0]), accepted(1))).toThrow("a reply of another kind");
});

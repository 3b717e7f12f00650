import { describe, expect, test } from "bun:test";
import type { OutgoingRequest } from "../../../src/engine/raft/batch.ts";
import type { MemberId } from "../../../src/engine/raft/entry.ts";
import { TestServer } from "./harness.ts";
import { accepted, appendEntries, appendsIn, members, refusedForSpace, refused } from "./raft-values.ts";

const fiveVoters = { voters: [0, 1, 2, 3, 4] };

function answer(leader: TestServer, sent: readonly OutgoingRequest[], ...from: readonly MemberId[]) {
  for (const { to, request } of sent)
    if (from.includes(to)) leader.receive(to, request, accepted(request.term));
}

/** Lets `count` heartbeats pass that only `from` answers. */
function answerHeartbeats(leader: TestServer, count: number, from: MemberId): void {
  for (let heartbeat = 0; heartbeat < count; heartbeat += 1) {
    leader.tick(3);
    answer(leader, leader.drainOutbox(), from);
  }
}

function indexFor(server: TestServer, id: MemberId, term = 1) {
  return server.runTurn((raft) => raft.readIndexWithoutHeartbeat({ id, term }));
}

function askedIn(sent: readonly OutgoingRequest[]): readonly MemberId[] {
  return sent.map(({ to }) => to);
}

describe("linearizable reads", () => {
  test("L1, dissertation §6.4: a read waits until a majority has answered a heartbeat that was sent after it", () => {
    const leader = new TestServer(fiveVoters).lead();
    const read = leader.startLinearizableRead() ?? 0;
    const round = leader.drainOutbox();
    expect(appendsIn(round).map(({ entries }) => entries.length)).toEqual([0, 0]);
    answer(leader, round, 1);
    expect(leader.finishedReadIndices.has(read)).toBe(false);
    answer(leader, round, 1);
    expect(leader.finishedReadIndices.has(read)).toBe(false);
    answer(leader, round, 2);
    expect(leader.finishedReadIndices.get(read)).toBe(1);
  });

  test("L6: a follower that asks in the leader's term confirms it, if the two are a majority of the voters", () => {
    const leader = new TestServer({ configuration: members([0, 1, 2], [3]) }).lead();
    expect([0, 1, 2, 3, 4].map((id) => indexFor(leader, id))).toEqual([null, 1, 1, null, null]);
    expect([0, 2].map((term) => indexFor(leader, 1, term))).toEqual([null, null]);
    expect(indexFor(new TestServer(fiveVoters).lead(), 1)).toBeNull();
    expect(indexFor(new TestServer({ term: 1 }), 1)).toBeNull();
    leader.changeMembership({ kind: "remove", id: 0 });
    expect(indexFor(leader, 1)).toBeNull();
  });

  test("L1: only a leader accepts a read", () => {
    const server = new TestServer({ term: 1 });
    server.answerTo(appendEntries(1, [0, 0]));
    expect(server.runTurn((raft) => raft.requestReadIndex(1))).toEqual({ kind: "notLeader", leaderId: 1 });
  });

  test("L1: a deposed leader confirms no read, even if replies arrive later", () => {
    const leader = new TestServer(fiveVoters).lead();
    const first = leader.startLinearizableRead() ?? 0;
    const round = leader.drainOutbox();
    const second = leader.startLinearizableRead() ?? 0;
    leader.ask(appendEntries(2, [0, 0]));
    expect([leader.finishedReadIndices.get(first), leader.finishedReadIndices.get(second)]).toEqual([
      null,
      null,
    ]);
    answer(leader, round, 1, 2);
    expect(leader.finishedReadIndices.size).toBe(2);
  });

  test("L1: a reply with a higher term confirms no read and makes the leader step down", () => {
    const leader = new TestServer().lead();
    const read = leader.startLinearizableRead() ?? 0;
    for (const { to, request } of leader.drainOutbox().slice(0, 1)) leader.receive(to, request, refused(2));
    expect(leader.finishedReadIndices.get(read)).toBeNull();
  });

  test("L1: a refusal in the same term confirms a read like a success", () => {
    const leader = new TestServer().lead();
    const read = leader.startLinearizableRead() ?? 0;
    for (const { to, request } of leader.drainOutbox().slice(0, 1))
      leader.receive(to, request, refusedForSpace(1));
    expect(leader.finishedReadIndices.get(read)).toBe(1);
  });

  test("L2: a new leader's read waits for its no-op, and so sees everything committed before", () => {
    const leader = new TestServer({ log: [], term: 1 }).elect();
    const read = leader.startLinearizableRead() ?? 0;
    answer(leader, leader.drainOutbox(), 1);
    expect(leader.finishedReadIndices.get(read) ?? null).not.toBeNull();
    expect(leader.finishedReadIndices.get(read)).toBe(leader.status.noopIndex);
  });

  test("L3: replies to requests from before a read do not confirm it; the next round serves all waiting reads", () => {
    const leader = new TestServer().lead();
    const first = leader.startLinearizableRead() ?? 0;
    const round = leader.drainOutbox();
    const second = leader.startLinearizableRead() ?? 0;
    const third = leader.startLinearizableRead() ?? 0;
    expect(leader.drainOutbox()).toEqual([]);
    answer(leader, round, 1);
    expect([...leader.finishedReadIndices.keys()]).toEqual([first]);
    const next = leader.drainOutbox();
    expect(appendsIn(next, 1).map(({ round: number }) => number)).toEqual([2]);
    answer(leader, round, 1);
    expect(leader.finishedReadIndices.size).toBe(1);
    answer(leader, next, 1);
    expect([...leader.finishedReadIndices.keys()]).toEqual([first, second, third]);
  });

  test("L3: after a lost round, the next heartbeat confirms all waiting reads", () => {
    const leader = new TestServer().lead();
    leader.startLinearizableRead();
    leader.startLinearizableRead();
    for (const { to, request } of leader.drainOutbox()) leader.reportRequestLost(to, request);
    leader.tick(3);
    answer(leader, leader.drainOutbox(), 2);
    expect(leader.finishedReadIndices.size).toBe(2);
  });

  test("I4: a round asks only as many voters as a majority needs, and the next round skips those that did not reply", () => {
    const leader = new TestServer(fiveVoters).lead();
    const first = leader.startLinearizableRead() ?? 0;
    expect(askedIn(leader.drainOutbox())).toEqual([1, 2]);
    // Server 1 does not reply. The next heartbeat asks all voters.
    leader.tick(2);
    expect(leader.drainOutbox()).toEqual([]);
    leader.tick(1);
    const round = leader.drainOutbox();
    expect(askedIn(round)).toEqual([1, 2, 3, 4]);
    answer(leader, round, 3, 4);
    expect([...leader.finishedReadIndices.keys()]).toEqual([first]);
    leader.startLinearizableRead();
    expect(askedIn(leader.drainOutbox())).toEqual([3, 4]);
  });

  test("I4: the next round asks the voters that replied first to the last one", () => {
    const leader = new TestServer().lead();
    leader.startLinearizableRead();
    expect(askedIn(leader.drainOutbox())).toEqual([1]);
    leader.tick(3);
    const heartbeats = leader.drainOutbox().slice(-2);
    answer(leader, heartbeats, 2);
    answer(leader, heartbeats, 1);
    leader.startLinearizableRead();
    const next = leader.drainOutbox();
    expect(askedIn(next)).toEqual([2]);
    answer(leader, next, 2);
    // Another late reply does not make server 1 any quicker.
    leader.tick();
    answer(leader, heartbeats, 1);
    leader.startLinearizableRead();
    expect(askedIn(leader.drainOutbox())).toEqual([2]);
  });

  test("I4: a repeated reply does not make a voter slower", () => {
    const leader = new TestServer().lead();
    leader.tick(3);
    const heartbeats = leader.drainOutbox();
    for (const voter of [2, 1, 2]) answer(leader, heartbeats, voter);
    leader.startLinearizableRead();
    expect(askedIn(leader.drainOutbox())).toEqual([2]);
  });

  test("I4: a voter that has not replied to heartbeats is not asked", () => {
    const leader = new TestServer().lead();
    answerHeartbeats(leader, 4, 2);
    leader.startLinearizableRead();
    expect(askedIn(leader.drainOutbox())).toEqual([2]);
  });

  test("I4: a new leader asks the voters that have replied to it, not its crashed predecessor", () => {
    const leader = new TestServer().elect();
    answer(leader, leader.drainOutbox(), 2);
    leader.drainOutbox();
    leader.startLinearizableRead();
    expect(askedIn(leader.drainOutbox())).toEqual([2]);
  });

  test("L3: all reads of one turn share one round", () => {
    const leader = new TestServer().lead();
    leader.runTurn((raft) => {
      for (let read = 1; read <= 100; read += 1) raft.requestReadIndex(read);
      // The batch is taken here instead of by the test server, to count the outcomes.
      const { requests, readIndexOutcomes } = raft.takeBatch();
      expect([requests.length, readIndexOutcomes.length]).toEqual([1, 0]);
      for (const { to, request } of requests) raft.handleReply(to, request, accepted(1));
      expect(raft.takeBatch().readIndexOutcomes).toHaveLength(100);
    });
  });

  test("L1: a leader that is the only voter confirms reads by itself", () => {
    const leader = new TestServer({ voters: [0] }).elect();
    leader.persist();
    const read = leader.startLinearizableRead() ?? 0;
    expect(leader.finishedReadIndices.get(read)).toBe(1);
  });

  test("L1, M4: neither a leader that is being removed nor a non-voter counts for a read round", () => {
    const leader = new TestServer({ configuration: members([0, 2, 3], [1]) }).lead();
    leader.changeMembership({ kind: "remove", id: 0 });
    leader.drainOutbox();
    const read = leader.startLinearizableRead() ?? 0;
    const round = leader.drainOutbox();
    expect(askedIn(round)).toEqual([2, 3]);
    answer(leader, round, 2);
    expect(leader.finishedReadIndices.has(read)).toBe(false);
    answer(leader, round, 3);
    expect(leader.finishedReadIndices.get(read)).toBe(1);
  });

  test("L1, R7: a follower takes part in read rounds even while replication to it is paused", () => {
    const leader = new TestServer().lead();
    leader.propose("a");
    leader.persist();
    for (const { to, request } of leader.drainOutbox()) leader.reportRequestLost(to, request);
    const read = leader.startLinearizableRead() ?? 0;
    answer(leader, leader.drainOutbox(), 1);
    expect(leader.finishedReadIndices.get(read)).toBe(1);
  });
});

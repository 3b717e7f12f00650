import { describe, expect, test } from "bun:test";
import { TestServer } from "./harness.ts";
import { textCommand } from "../../../src/sim/scenario/text-command.ts";
import {
  accepted,
  appendEntries,
  appendsIn,
  installReply,
  installSnapshot,
  logOf,
  refusedForSpace,
  requestVote,
  shapeOf,
  voteReply,
} from "./raft-values.ts";

/** Advances the leader's time. The followers in `diskSpace` reply, with free disk space (true) or without (false). */
function tickWith(leader: TestServer, ticks: number, diskSpace: Readonly<Record<number, boolean>>): void {
  for (let i = 0; i < ticks; i += 1) {
    leader.tick();
    for (const { to, request } of leader.drainOutbox()) {
      const hasSpace = diskSpace[to];
      if (hasSpace === undefined || request.kind !== "appendEntries") continue;
      const accepts = hasSpace || request.entries.length === 0;
      leader.receive(
        to,
        request,
        accepts ? { ...accepted(request.term), diskFull: !hasSpace } : refusedForSpace(request.term),
      );
    }
  }
}

describe("P6: a server whose disk is full", () => {
  test("P6: refuses entries and snapshots at once that it cannot save, and answers heartbeats", () => {
    const server = new TestServer({ term: 1 });
    server.fillDisk();
    const entries = server.ask(appendEntries(1, [0, 0], { terms: [1] }));
    const heartbeat = server.ask(appendEntries(1, [0, 0]));
    const snapshot = server.ask(installSnapshot(1, [9, 1]));
    expect(server.sentReplies.get(entries)).toEqual(refusedForSpace(1));
    expect(server.sentReplies.get(heartbeat)).toEqual({ ...accepted(1), diskFull: true });
    expect(server.sentReplies.get(snapshot)).toEqual(installReply(1, false));
    expect(server.disk.pendingBatchCount).toBe(2);
  });

  test("P6: refuses pending requests when the disk becomes full", () => {
    const server = new TestServer({ term: 1 });
    const rpc = server.ask(appendEntries(1, [0, 0], { terms: [1] }));
    server.fillDisk();
    expect(server.sentReplies.get(rpc)).toEqual(refusedForSpace(1));
    server.recoverFromFullDisk();
    expect(server.answerTo(appendEntries(1, [0, 0], { terms: [1] }))).toEqual(accepted(1));
  });

  test("P6, Raft figure 2: denies a vote, and refuses a leader, if it cannot save the term", () => {
    const server = new TestServer({ term: 1 });
    server.fillDisk();
    const append = server.ask(appendEntries(2, [0, 0]));
    const vote = server.ask(requestVote(3, 2, [0, 0]));
    expect(server.sentReplies.get(append)).toEqual(refusedForSpace(2));
    expect(server.sentReplies.get(vote)).toEqual(voteReply(3, false));
    server.recoverFromFullDisk();
    expect(server.answerTo(requestVote(3, 2, [0, 0]))).toEqual(voteReply(3, true));
  });

  test("P6: takes no part in elections until there is free disk space", () => {
    const server = new TestServer({ term: 1 });
    server.answerTo(appendEntries(1, [0, 0]));
    server.fillDisk();
    server.tick(100);
    expect(server.status).toMatchObject({ role: "follower", leaderId: null, currentTerm: 1, diskFull: true });
    const preVote = requestVote(2, 2, [9, 1], { preVote: true });
    expect(server.answerTo(preVote)).toEqual(voteReply(1, false));
    server.recoverFromFullDisk();
    expect(server.answerTo(preVote)).toEqual(voteReply(2, true));
    server.tick(10);
    expect(server.status.role).toBe("preCandidate");
  });

  test("P6, E2: as a candidate, requests votes once there is space to save its own vote", () => {
    const server = new TestServer();
    server.tick(10);
    const calls = server.drainOutbox();
    server.fillDisk();
    for (const { to, request } of calls) server.receive(to, request, voteReply(1, true));
    expect(server.status).toMatchObject({ role: "candidate", currentTerm: 1 });
    expect(server.drainOutbox()).toEqual([]);
    server.recoverFromFullDisk();
    expect(server.drainOutbox().map(({ request }) => request.kind)).toEqual(["requestVote", "requestVote"]);
  });

  test("P6: accepts no proposals", () => {
    const leader = new TestServer().lead();
    leader.fillDisk();
    expect(leader.runTurn((raft) => raft.propose(textCommand("a")))).toEqual({ kind: "diskFull" });
    leader.recoverFromFullDisk();
    expect(leader.propose("a")).toBe(true);
  });

  test("P6: completes a pending compaction once there is free disk space", () => {
    const server = new TestServer({ voters: [0] });
    server.tick(10);
    server.persist();
    server.propose("a");
    server.persist();
    server.fillDisk();
    server.compact(1);
    expect(server.disk.snapshot.index).toBe(0);
    server.recoverFromFullDisk();
    expect(server.disk).toMatchObject({ snapshot: { index: 2 }, positionBeforeFirstEntry: { index: 1 } });
  });
});

describe("P6: a leader whose disk is full", () => {
  test("P6, dissertation §3.10: transfers leadership once a majority of the others has reported free disk space", () => {
    const leader = new TestServer({ voters: [0, 1, 2, 3, 4] }).elect();
    leader.acceptAll(1, 2);
    leader.fillDisk();
    tickWith(leader, 9, { 1: true, 2: true, 3: false });
    expect(leader.status.role).toBe("leader");
    tickWith(leader, 4, { 1: true, 2: true, 3: true });
    expect(leader.events.at(-1)).toEqual({ kind: "transferStarted", term: 1, to: 1 });
    expect(leader.status).toMatchObject({ role: "leader", leaderTransferTarget: 1 });
    // The successor does not take over, so the leader steps down and lets any server win.
    tickWith(leader, 20, { 1: true, 2: true, 3: true });
    expect(leader.events.slice(-2)).toEqual([
      { kind: "transferFailed", term: 1, to: 1 },
      { kind: "becameFollower", term: 1, reason: "diskFull" },
    ]);
  });

  test("P6: continues to lead while the others' disks are full as well, or it is the only voter", () => {
    const leader = new TestServer().lead();
    tickWith(leader, 3, { 1: false, 2: false });
    leader.fillDisk();
    tickWith(leader, 60, { 1: false, 2: false });
    expect(leader.status.role).toBe("leader");
    const alone = new TestServer({ voters: [0] });
    alone.tick(10);
    alone.persist();
    alone.fillDisk();
    alone.tick(60);
    expect(alone.status.role).toBe("leader");
  });
});

describe("P6: a leader whose follower has a full disk", () => {
  test("P6, I4: sends one batch per heartbeat until the follower has space, then continues as usual", () => {
    const leader = new TestServer({ options: { maxBatchEntries: 1 } }).lead();
    leader.propose("a", "b", "c", "d");
    leader.persist();
    const full = appendsIn(leader.drainOutbox(), 2);
    expect(full.map(shapeOf)).toEqual(["1+1", "2+1", "3+1", "4+1"]);
    for (const request of full) leader.receive(2, request, refusedForSpace(1));
    const [probe, ...more] = appendsIn(leader.drainOutbox(), 2);
    expect([probe, ...more].map((request) => request && shapeOf(request))).toEqual(["1+1"]);
    if (probe !== undefined) leader.receive(2, probe, refusedForSpace(1));
    expect(appendsIn(leader.drainOutbox(), 2)).toEqual([]);
    for (let heartbeat = 0; heartbeat < 4; heartbeat += 1) {
      leader.tick(3);
      const sent = appendsIn(leader.drainOutbox(), 2);
      expect(sent.map(shapeOf)).toEqual(["1+0", "1+1"]);
      for (const request of sent) {
        leader.receive(
          2,
          request,
          request.entries.length === 0 ? { ...accepted(1), diskFull: true } : refusedForSpace(1),
        );
      }
      expect(appendsIn(leader.drainOutbox(), 2)).toEqual([]);
    }
    leader.tick(3);
    for (const request of appendsIn(leader.drainOutbox(), 2)) leader.receive(2, request, accepted(1));
    expect(appendsIn(leader.drainOutbox(), 2).map(shapeOf)).toEqual(["2+1", "3+1", "4+1"]);
  });

  test("P6, R10: does not step back when the follower refuses entries for lack of space", () => {
    const leader = new TestServer({ log: logOf(1, 1, 1) }).elect();
    for (const request of appendsIn(leader.drainOutbox(), 2)) leader.receive(2, request, refusedForSpace(2));
    leader.tick(3);
    expect(appendsIn(leader.drainOutbox(), 2).map(shapeOf)).toEqual(["0+0", "3+1"]);
  });
});

test("P11: a server whose disk hangs refuses the entries that wait for it, and accepts them when it responds", () => {
  const server = new TestServer({ term: 1 });
  const request = appendEntries(1, [0, 0], { terms: [1] });
  const rpc = server.ask(request);
  server.runTurn((raft) => raft.setDiskStalled(true));
  expect(server.sentReplies.get(rpc)).toEqual(refusedForSpace(1));
  server.runTurn((raft) => raft.setDiskStalled(false));
  expect(server.answerTo(request)).toEqual(accepted(1));
});

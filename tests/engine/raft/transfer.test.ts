import { describe, expect, test } from "bun:test";
import type { OutgoingRequest } from "../../../src/engine/raft/batch.ts";
import type { TimeoutNow } from "../../../src/engine/raft/message.ts";
import { TestServer } from "./harness.ts";
import { textCommand } from "../../../src/sim/scenario/text-command.ts";
import { accepted, appendEntries, members, timeoutNow, voteReply } from "./raft-values.ts";

const stands = { kind: "timeoutNowReply", term: 1, success: true } as const;
const doesNotStand = { kind: "timeoutNowReply", term: 1, success: false } as const;

function calls(requests: readonly OutgoingRequest[]): readonly (readonly [number, TimeoutNow])[] {
  return requests.flatMap(({ to, request }) =>
    request.kind === "timeoutNow" ? [[to, request] as const] : [],
  );
}

/** A follower of server 1 in term 1, with one entry. */
function follower(): TestServer {
  const server = new TestServer({ term: 1 });
  server.answerTo(appendEntries(1, [0, 0], { terms: [1] }));
  return server;
}

describe("a leader that transfers leadership", () => {
  test("dissertation §3.10: accepts no proposals or changes, and sends TimeoutNow once the successor has the whole log", () => {
    const leader = new TestServer().lead();
    leader.propose("a");
    leader.persist();
    const entries = leader.drainOutbox();
    expect(leader.transferLeadership(2)).toEqual({ kind: "accepted", to: 2 });
    expect(leader.status).toMatchObject({ role: "leader", leaderTransferTarget: 2 });
    expect(leader.runTurn((raft) => raft.propose(textCommand("b")))).toEqual({ kind: "transferring", to: 2 });
    expect(leader.changeMembership({ kind: "remove", id: 1 })).toEqual({
      kind: "refused",
      why: "transferring",
    });
    expect(calls(leader.drainOutbox())).toEqual([]);
    for (const { to, request } of entries) if (to === 2) leader.receive(to, request, accepted(1));
    expect(calls(leader.drainOutbox())).toEqual([[2, { ...timeoutNow(1, 0), isRequested: true }]]);
    expect(leader.events.at(-1)).toEqual({ kind: "transferStarted", term: 1, to: 2 });
  });

  test("dissertation §3.10, C5: waits until all pending proposals are committed", () => {
    const leader = new TestServer({ voters: [0, 1, 2, 3, 4] }).lead();
    leader.propose("a");
    leader.persist();
    const entries = leader.drainOutbox();
    leader.transferLeadership(1);
    for (const { to, request } of entries) if (to === 1) leader.receive(to, request, accepted(1));
    expect(calls(leader.drainOutbox())).toEqual([]);
    for (const { to, request } of entries) if (to === 2) leader.receive(to, request, accepted(1));
    expect(calls(leader.drainOutbox())).toHaveLength(1);
  });

  test("dissertation §3.10: sends TimeoutNow again with every heartbeat, and gives up after an election timeout", () => {
    const leader = new TestServer().lead();
    leader.transferLeadership(1);
    const sent: number[] = [];
    for (let ticks = 0; ticks < 25; ticks += 1) {
      for (const { to, request } of leader.drainOutbox()) {
        if (request.kind === "timeoutNow") sent.push(ticks);
        else leader.receive(to, request, accepted(1));
      }
      leader.tick();
    }
    expect(sent).toEqual([0, 3, 6, 9, 12, 15, 18]);
    expect(leader.events.at(-1)).toEqual({ kind: "transferFailed", term: 1, to: 1 });
    expect(leader.status).toMatchObject({ role: "leader", leaderTransferTarget: null });
    expect(leader.propose("a")).toBe(true);
  });

  test("dissertation §3.10: gives up when the successor refuses the last TimeoutNow, but not an earlier one", () => {
    const leader = new TestServer().lead();
    leader.transferLeadership(1);
    const [first] = calls(leader.drainOutbox());
    leader.tick(3);
    const [second] = calls(leader.drainOutbox());
    if (first === undefined || second === undefined) throw new Error("it asks twice");
    leader.receive(1, first[1], doesNotStand);
    leader.receive(1, second[1], stands);
    expect(leader.status.leaderTransferTarget).toBe(1);
    leader.receive(1, second[1], doesNotStand);
    expect(leader.status.leaderTransferTarget).toBeNull();
  });

  test("dissertation §3.10: chooses the reachable voter with free disk space that has the longest log", () => {
    const leader = new TestServer({ configuration: members([0, 1, 2, 3], [4]) }).lead();
    leader.propose("a");
    leader.persist();
    for (const { to, request } of leader.drainOutbox()) {
      if (to === 4) leader.receive(to, request, accepted(1));
      if (to === 3) leader.receive(to, request, accepted(1));
      if (to === 2) leader.receive(to, request, { ...accepted(1), diskFull: true });
    }
    expect(leader.transferLeadership()).toEqual({ kind: "accepted", to: 3 });
    expect(leader.transferLeadership()).toEqual({ kind: "accepted", to: 3 });
    expect(leader.transferLeadership(3)).toEqual({ kind: "accepted", to: 3 });
    expect(leader.transferLeadership(1)).toEqual({ kind: "refused", why: "inProgress" });
  });

  test("dissertation §3.10: refuses servers that cannot take over", () => {
    const leader = new TestServer({ configuration: members([0, 1, 2], [4]) }).lead();
    expect(leader.transferLeadership(0)).toEqual({ kind: "refused", why: "self" });
    expect(leader.transferLeadership(9)).toEqual({ kind: "refused", why: "unknownMember" });
    expect(leader.transferLeadership(4)).toEqual({ kind: "refused", why: "notVoter" });
    for (let ticks = 0; ticks < 30; ticks += 1) {
      leader.tick();
      leader.acceptAll(1);
    }
    expect(leader.transferLeadership(2)).toEqual({ kind: "refused", why: "unreachable" });
    const alone = new TestServer({ voters: [0] }).elect();
    expect(alone.transferLeadership()).toEqual({ kind: "refused", why: "noSuccessor" });
    expect(new TestServer().transferLeadership()).toEqual({ kind: "notLeader", leaderId: null });
  });
});

describe("a follower that receives TimeoutNow", () => {
  test("E2, dissertation §3.10: requests votes without a pre-vote, once its own vote is durable", () => {
    const server = follower();
    const rpc = server.ask(timeoutNow(1));
    expect(server.sentReplies.get(rpc)).toEqual(stands);
    expect(server.status).toMatchObject({ role: "candidate", currentTerm: 2, votedFor: 0 });
    expect(server.drainOutbox()).toEqual([]);
    server.persist();
    const asked = server.drainOutbox();
    expect(asked.map(({ to }) => to)).toEqual([1, 2]);
    for (const { to, request } of asked.slice(0, 1)) server.receive(to, request, voteReply(2, true));
    expect(server.status.role).toBe("leader");
  });

  test("E5, E6: refuses if the request is not from the leader of its current term", () => {
    const server = follower();
    expect(server.answerTo(timeoutNow(0))).toEqual(doesNotStand);
    expect(server.answerTo(timeoutNow(1, 2))).toEqual(doesNotStand);
    expect(server.answerTo(timeoutNow(5))).toEqual({ ...doesNotStand, term: 5 });
    expect(server.status).toMatchObject({ role: "follower", currentTerm: 5 });
  });

  test("P6, P9, M5: refuses if its disk is full, if it abstains, or if it is a non-voter", () => {
    const full = follower();
    full.fillDisk();
    const rpc = full.ask(timeoutNow(1));
    expect(full.sentReplies.get(rpc)).toEqual(doesNotStand);
    const replaced = new TestServer({
      hardState: { currentTerm: 1, votedFor: 0, abstainsUntil: { index: 1, term: 2 } },
    });
    const nonVoter = new TestServer({ term: 1, configuration: members([1, 2], [0]) });
    for (const server of [replaced, nonVoter]) {
      server.answerTo(appendEntries(1, [0, 0]));
      expect(server.answerTo(timeoutNow(1))).toEqual(doesNotStand);
    }
  });
});

test("a repeated TimeoutNow is reported once, and a higher term in its reply deposes the leader", () => {
  const leader = new TestServer().lead();
  leader.transferLeadership(1);
  leader.tick(3);
  for (const [to, request] of calls(leader.drainOutbox()))
    leader.receive(to, request, { ...doesNotStand, term: 2 });
  expect(leader.events.slice(-3).map(({ kind }) => kind)).toEqual([
    "becameLeader",
    "transferStarted",
    "becameFollower",
  ]);
});

test.each([
  ["its own choice gives way to another voter", null, [2]],
  ["the operator's choice stays", 1, []],
])("when the successor has just stopped, %s", (_, named, next) => {
  const leader = new TestServer().lead();
  expect(leader.transferLeadership(named)).toEqual({ kind: "accepted", to: 1 });
  for (const [to, request] of calls(leader.drainOutbox())) leader.reportRequestLost(to, request);
  expect(calls(leader.drainOutbox()).map(([to]) => to)).toEqual(next);
});

test("a leader that has given way stays out of four elections, and then stands again", () => {
  const server = new TestServer().lead();
  server.runTurn((raft) => raft.resignLeadership("stepDown"));
  for (let ticks = 0; ticks < 85; ticks++) server.tick();
  expect(server.status.role).toBe("follower");
  expect(server.elect().status.currentTerm).toBe(2);
});

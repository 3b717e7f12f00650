import { expect, test } from "bun:test";
import { requireDefined } from "../../../src/base/assert.ts";
import type { MemberId } from "../../../src/engine/raft/entry.ts";
import { TestServer } from "./harness.ts";
import { appendEntries, logOf, type Position, requestVote, voteReply } from "./raft-values.ts";

const LEADER = 3;

/** Server 1, which follows in term 1 and has two entries. Its election timeout is 10 ticks, and heartbeats come every 3. */
function follower(): TestServer {
  const server = new TestServer({ id: 1, voters: [0, 1, 2, 3, 4], log: logOf(1, 1), term: 1 });
  server.answerTo(appendEntries(1, [2, 1], { leaderId: LEADER }));
  return server;
}

function withEvidence(server = follower()): TestServer {
  server.runTurn((raft) => raft.handleLeaderGone(LEADER, 1));
  return server;
}

function grantsPreVote(server: TestServer, rival: MemberId, last: Position): boolean {
  const reply = server.answerTo(requestVote(2, rival, last, { preVote: true }));
  return reply.kind === "requestVoteReply" && reply.voteGranted;
}

/** A candidate of term 2. Its vote requests are in the outbox. */
function candidate(): TestServer {
  const server = withEvidence();
  for (const { to, request } of server.drainOutbox()) server.receive(to, request, voteReply(2, true));
  server.persist();
  return server;
}

test("E12: evidence starts a pre-vote at once, which is repeated at every tick", () => {
  const server = withEvidence();
  expect(server.status).toMatchObject({ role: "preCandidate", currentTerm: 1 });
  const asked = [0, 2, 3, 4].map((to) => ({ to, request: requestVote(2, 1, [2, 1], { preVote: true }) }));
  expect(server.drainOutbox()).toEqual(asked);
  server.tick();
  expect(server.drainOutbox()).toEqual(asked);
});

test("E12: evidence about another server or an earlier term changes nothing", () => {
  const server = follower();
  server.runTurn((raft) => raft.handleLeaderGone(2, 1));
  server.runTurn((raft) => raft.handleLeaderGone(LEADER, 0));
  expect(server.status).toMatchObject({ role: "follower", leaderId: LEADER });
  expect(grantsPreVote(server, 0, [2, 1])).toBe(false);
});

test.each([
  ["a longer log", 2, 3],
  ["an equal log and a lower id", 0, 2],
])("E12: a server yields to a rival with %s, and stands again if nothing follows", (_, rival, index) => {
  const server = withEvidence();
  const asked = server.drainOutbox();
  expect(grantsPreVote(server, rival, [index, 1])).toBe(true);
  for (const { to, request } of asked) server.receive(to, request, voteReply(2, true));
  server.tick(5);
  expect(server.status).toMatchObject({ role: "follower", currentTerm: 1 });
  server.tick();
  expect(server.status.role).toBe("preCandidate");
});

test.each([
  ["a shorter log", 0, 1],
  ["an equal log and a higher id", 2, 2],
])("E12: a server denies a rival with %s, and asks it at once", (_, rival, index) => {
  const server = withEvidence();
  server.drainOutbox();
  expect(grantsPreVote(server, rival, [index, 1])).toBe(false);
  expect(server.drainOutbox()).toEqual([
    { to: rival, request: requestVote(2, 1, [2, 1], { preVote: true }) },
  ]);
});

test("E10, E12: the order of the servers ends after the longest election timeout", () => {
  const server = withEvidence();
  server.tick(19);
  expect(grantsPreVote(server, 2, [2, 1])).toBe(false);
  server.tick();
  expect(grantsPreVote(server, 2, [2, 1])).toBe(true);
});

test("E10, E12: a candidate that was denied a vote tries again after a heartbeat interval", () => {
  const server = candidate();
  const { to, request } = requireDefined(server.drainOutbox()[0], "a vote request");
  server.receive(to, request, voteReply(2, false));
  server.tick(2);
  expect(server.status.role).toBe("candidate");
  server.tick();
  expect(server.status.role).toBe("preCandidate");
});

test("E12: a candidate waits a whole timeout for slow voters, and a voter for its candidate", () => {
  const voter = withEvidence();
  voter.answerTo(requestVote(2, 0, [2, 1]));
  const servers = [candidate(), voter];
  for (const server of servers) server.tick(9);
  expect(servers.map(({ status }) => status.role)).toEqual(["candidate", "follower"]);
});

test("E9, E12: a request of the leader refutes the evidence", () => {
  const server = withEvidence();
  server.answerTo(appendEntries(1, [2, 1], { leaderId: LEADER }));
  server.tick(9);
  expect(server.status).toMatchObject({ role: "follower", leaderId: LEADER });
  expect(grantsPreVote(server, 0, [2, 1])).toBe(false);
});

test("P6, E12: a server with a full disk does not stand", () => {
  const server = follower();
  server.runTurn((raft) => raft.setDiskFull(true));
  withEvidence(server).tick(9);
  expect(server.status).toMatchObject({ role: "follower", leaderId: null });
  expect(server.outbox).toEqual([]);
});

test("E12, E15: a server that gives way does not hold up a rival that comes after it", () => {
  const server = new TestServer().lead();
  server.runTurn((raft) => raft.resignLeadership("stepDown"));
  server.runTurn((raft) => raft.handlePeerReconnected());
  expect(grantsPreVote(server, 2, [1, 1])).toBe(true);
  server.answerTo(appendEntries(2, [1, 1], { leaderId: 1 }));
  server.runTurn((raft) => raft.handleLeaderGone(1, 2));
  expect(server.answerTo(requestVote(3, 2, [1, 1], { preVote: true }))).toEqual(voteReply(3, true));
});

import { describe, expect, test } from "bun:test";
import { hardStateAfterDiskLoss, hardStateAfterLostLogTail } from "../../../src/engine/raft/hard-state.ts";
import { TestServer } from "./harness.ts";
import {
  accepted,
  appendEntries,
  hardState,
  installReply,
  installSnapshot,
  refused,
  requestVote,
  voteReply,
} from "./raft-values.ts";
import { TestCluster } from "./test-cluster.ts";

/** A server with an empty disk, while the highest term of the others is 4. */
const withReplacedDisk = () => new TestServer({ hardState: hardStateAfterDiskLoss(4, 0) });

describe("P9: a server with a replaced disk", () => {
  test("P9: grants neither votes nor pre-votes in any term, and does not stand for election", () => {
    const server = withReplacedDisk();
    expect(server.answerTo(requestVote(5, 2, [9, 4]))).toEqual(voteReply(5, false));
    expect(server.answerTo(requestVote(8, 2, [9, 7]))).toEqual(voteReply(8, false));
    expect(server.answerTo(requestVote(9, 2, [9, 7], { preVote: true }))).toEqual(voteReply(8, false));
    server.tick(100);
    expect(server.status).toMatchObject({ role: "follower", votedFor: null, abstains: true });
    expect(server.drainOutbox()).toEqual([]);
  });

  test("P9: refuses leaders of earlier terms, and follows later ones", () => {
    const server = withReplacedDisk();
    expect(server.answerTo(appendEntries(4, [0, 0], { terms: [1] }))).toEqual(refused(5));
    expect(server.answerTo(appendEntries(6, [0, 0], { terms: [1, 4] }))).toEqual(accepted(6));
  });

  test("P9: votes again once an entry of a later term is durable, and saves that before it votes", () => {
    const server = withReplacedDisk();
    server.answerTo(appendEntries(6, [0, 0], { terms: [1, 4], leaderCommit: 2 }));
    expect(server.disk.hardState.abstainsUntil).toEqual({ index: 1, term: 5 });
    server.ask(appendEntries(6, [2, 4], { terms: [6] }));
    expect(server.status.abstains).toBe(true);
    server.persist(1);
    expect(server.events.at(-1)).toEqual({ kind: "votesAgain", term: 6 });
    const vote = server.ask(requestVote(7, 2, [3, 6]));
    expect(server.sentReplies.get(vote)).toBeUndefined();
    server.persist();
    expect(server.sentReplies.get(vote)).toEqual(voteReply(7, true));
    expect(server.disk.hardState).toEqual({ currentTerm: 7, votedFor: 2, abstainsUntil: null });
    expect(server.status.abstains).toBe(false);
  });

  test("P9: if killed before it has saved that it votes again, it finds that out again from its log", () => {
    const server = withReplacedDisk();
    server.ask(appendEntries(6, [0, 0], { terms: [6] }));
    server.persist(1);
    server.restart();
    expect(server.status.abstains).toBe(true);
    server.tick();
    expect(server.answerTo(requestVote(7, 2, [1, 6]))).toEqual(voteReply(7, true));
    expect(server.disk.hardState.abstainsUntil).toBeNull();
  });

  test("P9: an entry of the first term after the others' terms is late enough", () => {
    const server = withReplacedDisk();
    server.answerTo(appendEntries(5, [0, 0], { terms: [4, 5], leaderCommit: 2 }));
    server.persist();
    expect(server.disk.hardState).toEqual({ currentTerm: 5, votedFor: 0, abstainsUntil: null });
  });

  test("P9: does not abstain if all servers are still in term 0", () => {
    const server = new TestServer({ hardState: hardStateAfterDiskLoss(0, 0) });
    expect(server.status).toMatchObject({ currentTerm: 1, votedFor: 0, abstains: false });
    expect(server.answerTo(requestVote(1, 2, [0, 0]))).toEqual(voteReply(1, false));
  });

  test("P9: committed entries count only once they are durable on this server", () => {
    const server = withReplacedDisk();
    server.answerTo(appendEntries(6, [0, 0]));
    server.ask(appendEntries(6, [0, 0], { terms: [1, 6], leaderCommit: 2 }));
    expect(server.status.commitIndex).toBe(2);
    expect(server.events.map(({ kind }) => kind)).not.toContain("votesAgain");
    server.persist();
    expect(server.events.at(-1)).toEqual({ kind: "votesAgain", term: 6 });
  });

  test("P9: a snapshot counts like its last entry", () => {
    const server = withReplacedDisk();
    expect(server.answerTo(installSnapshot(6, [20, 4]))).toEqual(installReply(6, true));
    expect(server.status.abstains).toBe(true);
    expect(server.answerTo(installSnapshot(6, [30, 6]))).toEqual(installReply(6, true));
    server.persist();
    expect(server.disk.hardState.abstainsUntil).toBeNull();
  });

  test("P9, E1: continues to abstain after a restart and in new terms", () => {
    const server = withReplacedDisk();
    server.answerTo(requestVote(8, 2, [9, 7]));
    server.restart();
    expect(server.disk.hardState).toEqual({
      currentTerm: 8,
      votedFor: null,
      abstainsUntil: { index: 1, term: 5 },
    });
    expect(server.answerTo(requestVote(9, 2, [9, 7]))).toEqual(voteReply(9, false));
  });

  test("P9: the cluster elects a leader in a later term, the server catches up, and no committed entry is lost", () => {
    const cluster = new TestCluster({ size: 3 });
    const leader = cluster.elect();
    const [lost, behind] = cluster.servers.filter(({ id }) => id !== leader.id);
    if (lost === undefined || behind === undefined) throw new Error("three servers");
    cluster.isolate(behind.id);
    cluster.propose(leader.id, "a", "b");
    cluster.settle();
    expect(leader.status.commitIndex).toBe(3);
    cluster.compact(leader.id, 3);
    cluster.crash(lost.id);
    cluster.replaceDisk(lost.id);
    cluster.healLinks();
    cluster.restart(lost.id);
    const votes = () => lost.disk.hardState.abstainsUntil === null;
    cluster.runUntil(votes, 200);
    expect(cluster.leader?.id).toBe(leader.id);
    expect(lost.appliedIndex).toBeGreaterThan(3);
    cluster.crash(leader.id);
    cluster.runUntil(() => cluster.leader !== null, 200);
  });
});

/** Its log ended with entry 3 of term 4. */
const withLostEnd = () =>
  new TestServer({ hardState: hardStateAfterLostLogTail(hardState(4), { index: 3, term: 4 }) });

test("P17: a server that has lost the end of its log votes as if it had that end, and does not stand", () => {
  const server = withLostEnd();
  server.tick(100);
  expect(server.drainOutbox()).toEqual([]);
  expect(server.answerTo(requestVote(5, 2, [2, 4], { preVote: true }))).toEqual(voteReply(4, false));
  expect(server.answerTo(requestVote(5, 2, [9, 3]))).toEqual(voteReply(5, false));
  server.restart();
  expect(server.answerTo(requestVote(5, 2, [2, 4]))).toEqual(voteReply(5, false));
  expect(server.answerTo(requestVote(5, 1, [3, 4]))).toEqual(voteReply(5, true));
});

test.each([[[4, 4]], [[5]]])(
  "P17: it stands again with the lost entries, or with one of a later leader: %p",
  (terms) => {
    const server = withLostEnd();
    server.answerTo(appendEntries(5, [0, 0], { terms: [4] }));
    expect(server.status.abstains).toBe(true);
    server.answerTo(appendEntries(5, [1, 4], { terms }));
    expect(server.disk.hardState).toEqual(hardState(5));
  },
);

import { describe, expect, test } from "bun:test";
import { TestServer } from "./harness.ts";
import {
  accepted,
  appendEntries,
  hardState,
  installSnapshot,
  logOf,
  type Position,
  requestVote,
  timeoutNow,
  voteReply,
} from "./raft-values.ts";
import { Random } from "../../../src/base/random.ts";

/** Returns the role after 9 ticks of a 10-tick election timeout, `input`, and one more tick. */
function roleAfter(input: (server: TestServer) => void): string {
  const server = new TestServer({ log: logOf(1, 2), term: 5, votedFor: 2 });
  server.tick(9);
  input(server);
  server.persist();
  server.tick();
  return server.status.role;
}

describe("one vote per term", () => {
  test("E1, Raft §5.2: the first candidate gets the vote, and gets it again if it asks again", () => {
    const server = new TestServer();
    expect(server.answerTo(requestVote(1, 1, [0, 0]))).toEqual(voteReply(1, true));
    expect(server.answerTo(requestVote(1, 2, [9, 1]))).toEqual(voteReply(1, false));
    expect(server.answerTo(requestVote(1, 1, [0, 0]))).toEqual(voteReply(1, true));
    expect(server.answerTo(requestVote(2, 2, [0, 0]))).toEqual(voteReply(2, true));
  });

  test("E1: a candidate does not vote for another one in its term", () => {
    const server = new TestServer({ term: 3, votedFor: 0 });
    expect(server.answerTo(requestVote(3, 1, [9, 3]))).toEqual(voteReply(3, false));
  });

  test("E1: the vote survives a restart", () => {
    const server = new TestServer();
    server.answerTo(requestVote(1, 1, [0, 0]));
    server.restart();
    expect(server.answerTo(requestVote(1, 2, [9, 1]))).toEqual(voteReply(1, false));
    expect(server.answerTo(requestVote(1, 1, [0, 0]))).toEqual(voteReply(1, true));
  });

  test("E1: of two requests in one turn, only one gets the vote", () => {
    const server = new TestServer();
    const [first, second] = server.runTurn((raft) => [
      server.passIncomingRequestToCore(raft, requestVote(1, 1, [0, 0])),
      server.passIncomingRequestToCore(raft, requestVote(1, 2, [0, 0])),
    ]);
    server.persist();
    expect(server.sentReplies.get(first ?? 0)).toEqual(voteReply(1, true));
    expect(server.sentReplies.get(second ?? 0)).toEqual(voteReply(1, false));
  });

  test("E2: the reply leaves once the vote is durable", () => {
    const server = new TestServer();
    const rpc = server.ask(requestVote(1, 1, [0, 0]));
    server.tick(3);
    expect(server.sentReplies.get(rpc)).toBeUndefined();
    server.persist();
    expect(server.sentReplies.get(rpc)).toEqual(voteReply(1, true));
  });

  test("E2: a server killed between saving a vote and replying never votes differently in that term", () => {
    const outcomes = new Set<boolean>();
    for (let seed = 1; seed <= 20; seed += 1) {
      const server = new TestServer();
      const rpc = server.ask(requestVote(1, 1, [0, 0]));
      server.restart(new Random(seed));
      expect(server.sentReplies.get(rpc)).toBeUndefined();
      const saved = server.disk.hardState.votedFor === 1;
      outcomes.add(saved);
      expect(server.answerTo(requestVote(1, 2, [0, 0]))).toEqual(voteReply(1, !saved));
    }
    expect(outcomes).toEqual(new Set([true, false]));
  });

  test("E2: a vote is denied if the term changes before the vote is durable", () => {
    const server = new TestServer();
    const rpc = server.ask(requestVote(1, 1, [0, 0]));
    server.ask(requestVote(2, 2, [0, 0]));
    server.persist(1);
    expect(server.sentReplies.get(rpc)).toBeUndefined();
    server.persist();
    expect(server.sentReplies.get(rpc)).toEqual(voteReply(2, false));
  });

  test("Raft §5.2: a candidate that is not a member can get a vote", () => {
    const server = new TestServer({ log: logOf(1, 1) });
    expect(server.answerTo(requestVote(2, 99, [1, 1]))).toEqual(voteReply(2, false));
    expect(server.answerTo(requestVote(2, 99, [2, 1]))).toEqual(voteReply(2, true));
    expect(server.disk.hardState).toEqual(hardState(2, 99));
    const leader = new TestServer().lead();
    expect(leader.answerTo(requestVote(2, 99, [1, 1]))).toEqual(voteReply(2, true));
    expect(leader.status.role).toBe("follower");
  });
});

describe("a term far ahead", () => {
  const STEP = 2 ** 31;

  test("E5: a request with such a term raises currentTerm by 2^31 and is refused", () => {
    const server = new TestServer();
    const far = Number.MAX_SAFE_INTEGER;
    const requests = [
      requestVote(far, 1, [9, 9]),
      appendEntries(far, [0, 0], { terms: [1] }),
      installSnapshot(far, [9, 9]),
      timeoutNow(far),
    ];
    for (const [i, request] of requests.entries()) {
      const reply = server.answerTo(request);
      expect(reply).toMatchObject(
        reply.kind === "requestVoteReply" ? { voteGranted: false } : { success: false },
      );
      expect(reply.term).toBe((i + 1) * STEP);
      expect(server.status).toMatchObject({
        role: "follower",
        leaderId: null,
        votedFor: null,
        lastLogIndex: 0,
      });
    }
    expect(server.answerTo(requestVote(5 * STEP, 1, [0, 0]))).toEqual(voteReply(5 * STEP, true));
  });

  test("E5: a reply with such a term raises currentTerm by 2^31 and makes a leader step down", () => {
    const server = new TestServer().elect();
    server.receive(1, appendEntries(1, [0, 0]), { ...accepted(4 * STEP), success: false });
    expect(server.status).toMatchObject({ role: "follower", currentTerm: 1 + STEP });
    server.receive(1, requestVote(1 + STEP, 0, [0, 0]), voteReply(4 * STEP, false));
    expect(server.status.currentTerm).toBe(1 + 2 * STEP);
  });
});

describe("the election restriction", () => {
  const cases: readonly (readonly [why: string, candidate: Position, granted: boolean])[] = [
    ["an earlier last term, longer (E3)", [9, 2], false],
    ["an earlier last term, of the same length", [3, 2], false],
    ["the same last term, shorter", [2, 3], false],
    ["an empty log", [0, 0], false],
    ["the same log", [3, 3], true],
    ["the same last term, longer", [4, 3], true],
    ["a later last term, shorter", [1, 4], true],
  ];
  for (const [why, last, granted] of cases) {
    test(`E3, Raft §5.4.1: a candidate with ${why} is ${granted ? "granted" : "denied"} the vote and the pre-vote`, () => {
      const server = new TestServer({ log: logOf(1, 3, 3), term: 5 });
      const preVote = server.answerTo(requestVote(6, 1, last, { preVote: true }));
      expect(preVote).toEqual(voteReply(granted ? 6 : 5, granted));
      expect(server.answerTo(requestVote(6, 1, last))).toEqual(voteReply(6, granted));
    });
  }
});

describe("the election timer", () => {
  const kept: readonly (readonly [string, (server: TestServer) => void])[] = [
    ["a denied vote", (s) => void s.ask(requestVote(5, 1, [9, 9]))],
    ["a denied vote of a later term", (s) => void s.ask(requestVote(6, 1, [9, 1]))],
    ["a vote request of an earlier term", (s) => void s.ask(requestVote(4, 2, [9, 9]))],
    ["a stale AppendEntries", (s) => void s.ask(appendEntries(4, [2, 2]))],
    ["a granted pre-vote", (s) => void s.ask(requestVote(6, 1, [9, 9], { preVote: true }))],
    ["a denied pre-vote", (s) => void s.ask(requestVote(6, 1, [9, 1], { preVote: true }))],
    ["a later term in a reply", (s) => s.receive(1, requestVote(5, 0, [2, 2]), voteReply(6, false))],
  ];
  for (const [what, input] of kept) {
    test(`E4, Raft §5.2: is not reset by ${what}`, () => expect(roleAfter(input)).toBe("preCandidate"));
  }
  const reset: readonly (readonly [string, (server: TestServer) => void])[] = [
    ["a granted vote", (s) => void s.ask(requestVote(6, 1, [9, 9]))],
    ["a vote granted again", (s) => void s.ask(requestVote(5, 2, [9, 9]))],
    ["an AppendEntries of the term's leader", (s) => void s.ask(appendEntries(5, [2, 2]))],
    ["an AppendEntries that does not match", (s) => void s.ask(appendEntries(5, [9, 5]))],
  ];
  for (const [what, input] of reset) {
    test(`E4, Raft §5.2: is reset by ${what}`, () => expect(roleAfter(input)).toBe("follower"));
  }
});

describe("pre-votes", () => {
  test("E7, dissertation §4.2.3: are denied until the leader has been silent for the minimum election timeout", () => {
    const server = new TestServer({ options: { randomInt: (_, max) => max } });
    server.answerTo(appendEntries(1, [0, 0]));
    server.tick(9);
    expect(server.answerTo(requestVote(2, 2, [9, 1], { preVote: true }))).toEqual(voteReply(1, false));
    server.tick();
    expect(server.answerTo(requestVote(2, 2, [9, 1], { preVote: true }))).toEqual(voteReply(2, true));
  });

  test("E7: are denied by a leader", () => {
    const leader = new TestServer().lead();
    expect(leader.answerTo(requestVote(9, 2, [9, 8], { preVote: true }))).toEqual(voteReply(1, false));
    expect(leader.status).toMatchObject({ role: "leader", currentTerm: 1 });
  });

  test("E7: promise nothing: another candidate can still get the vote", () => {
    const server = new TestServer();
    expect(server.answerTo(requestVote(1, 1, [0, 0], { preVote: true }))).toEqual(voteReply(1, true));
    expect(server.answerTo(requestVote(1, 2, [0, 0], { preVote: true }))).toEqual(voteReply(1, true));
    expect(server.answerTo(requestVote(1, 2, [0, 0]))).toEqual(voteReply(1, true));
  });

  test("E7: do not change the term, and are denied for an earlier term", () => {
    const server = new TestServer({ term: 5 });
    expect(server.answerTo(requestVote(9, 1, [0, 0], { preVote: true }))).toEqual(voteReply(9, true));
    expect(server.answerTo(requestVote(4, 1, [9, 4], { preVote: true }))).toEqual(voteReply(5, false));
    expect(server.status).toMatchObject({ currentTerm: 5, votedFor: null });
    expect(server.disk.pendingBatchCount).toBe(0);
  });
});

test("E1: a pre-vote for the current term follows the vote, and a repeated vote is not written again", () => {
  const server = new TestServer({ term: 3, votedFor: 1 });
  expect(server.answerTo(requestVote(3, 2, [0, 0], { preVote: true }))).toEqual(voteReply(3, false));
  expect(server.sentReplies.get(server.ask(requestVote(3, 1, [0, 0])))).toEqual(voteReply(3, true));
});

test("E7: a leader denies pre-votes however long its election took", () => {
  const server = new TestServer({ options: { randomInt: (_, max) => max } });
  server.tick(20);
  for (const ticks of [15, 0]) {
    for (const { to, request } of server.drainOutbox()) server.receive(to, request, voteReply(1, true));
    server.persist();
    server.tick(ticks);
  }
  expect(server.answerTo(requestVote(2, 2, [9, 1], { preVote: true }))).toEqual(voteReply(1, false));
  expect(server.answerTo(requestVote(1, 2, [9, 1]))).toEqual(voteReply(1, false));
  expect(server.status.role).toBe("leader");
});

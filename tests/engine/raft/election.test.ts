import { describe, expect, test } from "bun:test";
import { TestServer } from "./harness.ts";
import {
  accepted,
  appendEntries,
  appendsIn,
  hardState,
  logOf,
  requestVote,
  voteReply,
} from "./raft-values.ts";

/** A server that has timed out. Its pre-vote requests are in the outbox. */
function preCandidate(spec: ConstructorParameters<typeof TestServer>[0] = {}): TestServer {
  const server = new TestServer(spec);
  server.tick(10);
  expect(server.status.role).toBe("preCandidate");
  return server;
}

/** A candidate in the next term. Its vote requests are in the outbox. */
function candidate(spec: ConstructorParameters<typeof TestServer>[0] = {}): TestServer {
  const server = preCandidate(spec);
  for (const { to, request } of server.drainOutbox()) {
    if (server.status.role === "preCandidate") server.receive(to, request, voteReply(request.term, true));
  }
  server.persist();
  expect(server.status.role).toBe("candidate");
  return server;
}

const fiveVoters = { voters: [0, 1, 2, 3, 4] };

describe("standing for election", () => {
  test("Raft §5.2: a server starts as a follower in its saved term, and waits for a whole election timeout", () => {
    const server = new TestServer({ log: logOf(1, 2), term: 4, votedFor: 1 });
    server.tick(9);
    expect(server.status).toMatchObject({ role: "follower", currentTerm: 4, votedFor: 1, leaderId: null });
    expect(server.outbox).toEqual([]);
  });

  test("the only voter does not wait for an election timeout", () => {
    const server = new TestServer({ voters: [0] });
    server.tick(1);
    server.persist();
    expect(server.status.role).toBe("leader");
  });

  test("E7, dissertation §9.6: after an election timeout a server requests pre-votes and keeps its term and vote", () => {
    const server = preCandidate({ log: logOf(1, 2), term: 4, votedFor: 1 });
    const request = requestVote(5, 0, [2, 2], { preVote: true });
    expect(server.drainOutbox()).toEqual([
      { to: 1, request },
      { to: 2, request },
    ]);
    expect(server.status).toMatchObject({ currentTerm: 4, votedFor: 1 });
    expect(server.disk.pendingBatchCount).toBe(0);
  });

  test("E1, Raft figure 2: a candidate requests votes once its new term and its vote for itself are durable", () => {
    const server = preCandidate({ log: logOf(1, 2) });
    const [first] = server.drainOutbox();
    if (first === undefined) throw new Error("no request was sent");
    server.receive(1, first.request, voteReply(3, true));
    expect(server.status).toMatchObject({ role: "candidate", currentTerm: 3, votedFor: 0 });
    expect(server.outbox).toEqual([]);
    server.persist();
    const request = requestVote(3, 0, [2, 2]);
    expect(server.drainOutbox()).toEqual([
      { to: 1, request },
      { to: 2, request },
    ]);
  });

  test("Raft §5.2: a majority of votes elects a leader; denied and repeated votes and those of other servers do not count", () => {
    const server = candidate(fiveVoters);
    const request = requestVote(1, 0, [0, 0]);
    server.receive(1, request, voteReply(1, true));
    server.receive(1, request, voteReply(1, true));
    server.receive(2, request, voteReply(1, false));
    server.receive(99, request, voteReply(1, true));
    expect(server.status.role).toBe("candidate");
    server.receive(3, request, voteReply(1, true));
    expect(server.status).toMatchObject({ role: "leader", currentTerm: 1, leaderId: 0 });
  });

  test("Raft §5.2: a majority of pre-votes makes a candidate; denied and repeated ones and those of other servers do not count", () => {
    const server = preCandidate(fiveVoters);
    const request = requestVote(1, 0, [0, 0], { preVote: true });
    server.receive(1, request, voteReply(1, true));
    server.receive(1, request, voteReply(1, true));
    server.receive(2, request, voteReply(0, false));
    server.receive(99, request, voteReply(1, true));
    expect(server.status.role).toBe("preCandidate");
    server.receive(3, request, voteReply(1, true));
    expect(server.status.role).toBe("candidate");
  });

  test("Raft §5.2: a candidate that times out stands again in the next term", () => {
    const server = candidate();
    server.tick(10);
    expect(server.status).toMatchObject({ role: "preCandidate", currentTerm: 1 });
    // The vote requests of term 1 are lost.
    server.drainOutbox();
    server.tick(10);
    server.elect();
    expect(server.status.currentTerm).toBe(2);
  });

  test("Raft §5.6: a candidate does not time out before it has requested votes, however slow its disk is", () => {
    const server = preCandidate();
    const [first] = server.drainOutbox();
    if (first === undefined) throw new Error("no request was sent");
    server.receive(1, first.request, voteReply(1, true));
    server.tick(25);
    expect(server.status).toMatchObject({ role: "candidate", currentTerm: 1 });
    server.persist();
    expect(server.drainOutbox().map(({ request }) => request)).toContainEqual(requestVote(1, 0, [0, 0]));
    server.tick(9);
    expect(server.status.role).toBe("candidate");
    server.tick();
    expect(server.status.role).toBe("preCandidate");
  });

  test("Raft §5.2: candidates and pre-candidates follow the leader of their term", () => {
    for (const server of [candidate(), preCandidate({ term: 1 })]) {
      expect(server.answerTo(appendEntries(1, [0, 0], { leaderId: 2 }))).toEqual(accepted(1));
      expect(server.status).toMatchObject({ role: "follower", currentTerm: 1, leaderId: 2 });
    }
  });

  test("Raft §5.2: a new leader sends AppendEntries to all followers at once, and again with every heartbeat", () => {
    const server = candidate();
    server.receive(1, requestVote(1, 0, [0, 0]), voteReply(1, true));
    const [first, heartbeats] = [server.drainOutbox(), (server.tick(3), server.drainOutbox())];
    for (const peer of [1, 2]) {
      expect(appendsIn(first, peer).length).toBeGreaterThan(0);
      expect(appendsIn(heartbeats, peer).length).toBeGreaterThan(0);
    }
  });

  test("Raft §5.2: a single server elects itself once its vote is durable, and commits entries once they are durable", () => {
    const server = new TestServer({ voters: [0] });
    server.tick(10);
    expect(server.status).toMatchObject({ role: "candidate", currentTerm: 1 });
    server.persist(1);
    expect(server.status).toMatchObject({ role: "leader", commitIndex: 0 });
    server.propose("a");
    server.persist();
    expect(server.status.commitIndex).toBe(2);
    server.tick(100);
    expect(server.status).toMatchObject({ role: "leader", currentTerm: 1 });
    expect(server.outbox).toEqual([]);
  });

  test("E10, Raft §5.2: each election timeout is drawn at random from the range", () => {
    const asked: string[] = [];
    const draws = [15, 12, 18];
    const randomInt = (min: number, max: number) => {
      asked.push(`${min}-${max}`);
      return draws.shift() ?? min;
    };
    const server = new TestServer({ options: { randomInt } });
    for (const timeout of [15, 12, 18]) {
      server.tick(timeout - 1);
      expect(server.drainOutbox()).toEqual([]);
      server.tick();
      expect(server.drainOutbox()).toHaveLength(2);
    }
    expect(new Set(asked)).toEqual(new Set(["10-20"]));
  });
});

describe("late replies", () => {
  test("E6: a vote from an earlier term does not count", () => {
    const server = candidate();
    server.tick(10);
    const [preVote] = server.drainOutbox().slice(-1);
    if (preVote === undefined) throw new Error("no request was sent");
    server.receive(2, preVote.request, voteReply(2, true));
    server.persist();
    expect(server.status).toMatchObject({ role: "candidate", currentTerm: 2 });
    server.receive(1, requestVote(1, 0, [0, 0]), voteReply(1, true));
    expect(server.status.role).toBe("candidate");
    server.receive(1, requestVote(2, 0, [0, 0]), voteReply(2, true));
    expect(server.status.role).toBe("leader");
  });

  test("E6: a pre-vote does not count as a vote, nor a vote as a pre-vote", () => {
    const server = candidate();
    server.receive(1, requestVote(1, 0, [0, 0], { preVote: true }), voteReply(1, true));
    expect(server.status.role).toBe("candidate");
    server.tick(10);
    server.receive(1, requestVote(2, 0, [0, 0]), voteReply(2, true));
    expect(server.status).toMatchObject({ role: "preCandidate", currentTerm: 1 });
  });

  test("E6: a late vote does not count as a pre-vote", () => {
    const server = candidate(fiveVoters);
    server.tick(10);
    server.receive(1, requestVote(1, 0, [0, 0]), voteReply(1, true));
    server.receive(2, requestVote(2, 0, [0, 0], { preVote: true }), voteReply(2, true));
    expect(server.status).toMatchObject({ role: "preCandidate", currentTerm: 1 });
  });

  test("E6: votes that arrive after the election, or after stepping down, change nothing", () => {
    const leader = candidate();
    for (const peer of [1, 2]) leader.receive(peer, requestVote(1, 0, [0, 0]), voteReply(1, true));
    expect(leader.status).toMatchObject({ role: "leader", currentTerm: 1, lastLogIndex: 1 });
    const follower = candidate();
    follower.answerTo(appendEntries(1, [0, 0]));
    follower.receive(2, requestVote(1, 0, [0, 0]), voteReply(1, true));
    expect(follower.status).toMatchObject({ role: "follower", leaderId: 1 });
  });
});

describe("E5: a higher term", () => {
  const roles: readonly (readonly [string, () => TestServer])[] = [
    ["follower", () => new TestServer({ term: 1 })],
    ["pre-candidate", () => preCandidate({ term: 1 })],
    ["candidate", () => candidate()],
    ["leader", () => new TestServer().lead()],
  ];

  for (const [role, make] of roles) {
    const fromReplies: readonly (readonly [string, (server: TestServer) => void])[] = [
      ["a vote reply", (s) => s.receive(1, requestVote(1, 0, [0, 0]), voteReply(7, false))],
      [
        "a pre-vote reply",
        (s) => s.receive(1, requestVote(2, 0, [0, 0], { preVote: true }), voteReply(7, false)),
      ],
      [
        "an append reply",
        (s) => s.receive(1, appendEntries(1, [0, 0], { leaderId: 0 }), { ...accepted(7), success: false }),
      ],
    ];
    for (const [what, receive] of fromReplies) {
      test(`E5, Raft §5.1: in ${what} to a ${role} is saved, and the server becomes a follower`, () => {
        const server = make();
        receive(server);
        expect(server.status).toMatchObject({ role: "follower", currentTerm: 7, votedFor: null });
        server.persist();
        expect(server.disk.hardState).toEqual(hardState(7));
      });
    }

    test(`E5, Raft §5.1: in a vote request to a ${role} is saved before the vote is denied`, () => {
      const server = make();
      server.answerTo(appendEntries(1, [0, 0], { terms: role === "leader" ? [] : [1] }));
      const rpc = server.ask(requestVote(7, 99, [0, 0]));
      expect(server.status).toMatchObject({ role: "follower", currentTerm: 7, votedFor: null });
      expect(server.sentReplies.get(rpc)).toBeUndefined();
      server.persist();
      expect(server.sentReplies.get(rpc)).toEqual(voteReply(7, false));
      expect(server.disk.hardState).toEqual(hardState(7));
    });

    test(`E5, Raft §5.1: in an AppendEntries to a ${role} is saved, and the server follows the sender`, () => {
      const server = make();
      expect(server.answerTo(appendEntries(7, [0, 0], { leaderId: 99 }))).toEqual(accepted(7));
      expect(server.status).toMatchObject({ role: "follower", currentTerm: 7, leaderId: 99 });
      expect(server.disk.hardState).toEqual(hardState(7));
    });

    test(`E7, dissertation §9.6: in a pre-vote request to a ${role} changes nothing`, () => {
      const server = make();
      const before = server.status;
      server.ask(requestVote(7, 2, [9, 6], { preVote: true }));
      expect(server.status).toEqual(before);
    });
  }

  test("Raft §5.1: a request from an earlier term is refused, and the reply carries the current term", () => {
    const server = new TestServer({ term: 7 });
    expect(server.answerTo(requestVote(6, 1, [9, 6]))).toEqual(voteReply(7, false));
    expect(server.answerTo(requestVote(6, 1, [9, 6], { preVote: true }))).toEqual(voteReply(7, false));
    expect(server.answerTo(appendEntries(6, [0, 0]))).toEqual({ ...accepted(7), success: false });
    expect(server.status).toMatchObject({ currentTerm: 7, votedFor: null, leaderId: null });
  });
});

test("each change of role and leader is reported once", () => {
  const server = new TestServer().lead();
  for (let heartbeats = 0; heartbeats < 2; heartbeats++) server.answerTo(appendEntries(2, [0, 0]));
  server.tick(10);
  server.answerTo(appendEntries(2, [0, 0]));
  expect(server.events).toEqual([
    { kind: "becamePreCandidate", term: 0 },
    { kind: "becameCandidate", term: 1 },
    { kind: "becameLeader", term: 1 },
    { kind: "becameFollower", term: 2, reason: "higherTerm" },
    { kind: "leaderKnown", term: 2, leaderId: 1 },
    { kind: "becamePreCandidate", term: 2 },
    { kind: "becameFollower", term: 2, reason: "otherLeader" },
    { kind: "leaderKnown", term: 2, leaderId: 1 },
  ]);
});

test("a server that cannot stand for election needs one turn per election timeout", () => {
  const server = new TestServer({ voters: [1, 2] });
  const ticks = Array.from({ length: 25 }, (_, at) => at + 1);
  expect(ticks.filter(() => server.runTurn((raft) => raft.tick()))).toEqual([10, 20]);
});

test("E6: a pre-vote for an earlier term does not count", () => {
  const server = preCandidate({ term: 3 });
  server.receive(1, requestVote(3, 0, [0, 0], { preVote: true }), voteReply(3, true));
  expect(server.status.role).toBe("preCandidate");
});

test("E2: an earlier write does not let a candidate request votes, and its timer begins anew even if it never does", () => {
  const server = new TestServer({ term: 1 });
  server.ask(appendEntries(1, [0, 0], { terms: [1] }));
  server.tick(19);
  for (const { to, request } of server.drainOutbox()) server.receive(to, request, voteReply(2, true));
  server.persist(1);
  expect([server.status.role, server.outbox]).toEqual(["candidate", []]);
  server.ask(requestVote(3, 1, [0, 0]));
  server.tick(9);
  expect(server.status.role).toBe("follower");
});

test("a server does not start if heartbeats are as rare as election timeouts", () => {
  expect(() => new TestServer({ options: { heartbeatTicks: 10 } })).toThrow("more frequent");
});

describe("slow disks", () => {
  test("E17: a candidate wins with votes that arrive many timeouts late", () => {
    const server = candidate(fiveVoters);
    server.receive(1, requestVote(1, 0, [0, 0]), voteReply(1, true));
    server.tick(100);
    expect(server.status).toMatchObject({ role: "preCandidate", currentTerm: 1 });
    server.receive(2, requestVote(1, 0, [0, 0]), voteReply(1, true));
    expect(server.status).toMatchObject({ role: "leader", currentTerm: 1 });
  });

  test("E17: late votes do not elect a server that has followed another leader of the term", () => {
    const server = candidate();
    server.answerTo(appendEntries(1, [0, 0], { leaderId: 2 }));
    server.tick(10);
    server.receive(1, requestVote(1, 0, [0, 0]), voteReply(1, true));
    expect(server.status).toMatchObject({ role: "preCandidate", currentTerm: 1 });
  });

  test("E17: a voter's election timeout begins when its vote is saved", () => {
    const server = new TestServer();
    server.ask(requestVote(1, 1, [0, 0]));
    server.tick(100);
    server.runTurn((raft) => raft.handlePeerReconnected());
    server.persist();
    server.tick(9);
    expect(server.drainOutbox()).toEqual([]);
    server.tick();
    expect(server.status.role).toBe("preCandidate");
  });

  test.each([
    ["a vote", 1],
    ["only a term", 0],
  ])("E17: a server denies pre-votes while it saves %s, and grants them afterwards", (_, lastIndex) => {
    const server = new TestServer({ log: logOf(1), term: 1 });
    const preVote = requestVote(3, 2, [1, 1], { preVote: true });
    server.ask(requestVote(2, 1, [lastIndex, lastIndex]));
    expect(server.answerTo(preVote)).toMatchObject({ voteGranted: false });
    expect(server.answerTo(preVote)).toMatchObject({ voteGranted: true });
  });
});

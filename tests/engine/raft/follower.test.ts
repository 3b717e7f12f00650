import { describe, expect, test } from "bun:test";
import * as fc from "fast-check";
import type { Term } from "../../../src/engine/raft/entry.ts";
import type { Raft } from "../../../src/engine/raft/raft.ts";
import { TestServer } from "./harness.ts";
import { accepted, appendEntries, entriesOf, logOf, refused, requestVote } from "./raft-values.ts";

describe("log matching", () => {
  test("Raft §5.3: entries are appended only if the log holds the entry before them", () => {
    const server = new TestServer({ log: logOf(1, 1, 2) });
    expect(server.answerTo(appendEntries(3, [4, 2], { terms: [3] }))).toMatchObject({ success: false });
    expect(server.answerTo(appendEntries(3, [3, 1], { terms: [3] }))).toMatchObject({ success: false });
    expect(server.terms).toEqual([1, 1, 2]);
    expect(server.answerTo(appendEntries(3, [3, 2], { terms: [3, 3] }))).toEqual(accepted(3));
    expect(server.terms).toEqual([1, 1, 2, 3, 3]);
    expect(server.disk.entries).toEqual([...logOf(1, 1, 2, 3, 3)]);
  });

  test("Raft §5.3: a conflicting entry and all after it are replaced; matching entries before it stay", () => {
    const server = new TestServer({ log: logOf(1, 1, 2, 2, 2), term: 2 });
    expect(server.answerTo(appendEntries(3, [1, 1], { terms: [1, 3] }))).toEqual(accepted(3));
    expect(server.terms).toEqual([1, 1, 3]);
    expect(server.disk.entries).toEqual([...logOf(1, 1, 3)]);
    expect(server.events).toContainEqual({ kind: "truncated", from: 3, lastIndex: 5 });
  });

  test("R3: an old AppendEntries that arrives late removes no matching entries", () => {
    const server = new TestServer({ log: logOf(1) });
    server.answerTo(appendEntries(1, [1, 1], { terms: [1, 1, 1] }));
    expect(server.answerTo(appendEntries(1, [1, 1], { terms: [1] }))).toEqual(accepted(1));
    expect(server.answerTo(appendEntries(1, [1, 1]))).toEqual(accepted(1));
    expect(server.terms).toEqual([1, 1, 1, 1]);
    expect(server.disk.pendingBatchCount).toBe(0);
  });

  test("R3: a repeated AppendEntries writes nothing", () => {
    const server = new TestServer();
    const request = appendEntries(1, [0, 0], { terms: [1, 1] });
    server.answerTo(request);
    const rpc = server.ask(request);
    expect(server.sentReplies.get(rpc)).toEqual(accepted(1));
    expect(server.disk.pendingBatchCount).toBe(0);
  });

  test("R10: a refusal says where the follower's log ends, or where the term of the conflicting entry begins", () => {
    const server = new TestServer({ log: logOf(1, 1, 2, 2, 2), term: 4 });
    expect(server.answerTo(appendEntries(4, [9, 4]))).toEqual(refused(4, [6, 0]));
    expect(server.answerTo(appendEntries(4, [5, 3]))).toEqual(refused(4, [3, 2]));
    expect(server.answerTo(appendEntries(4, [2, 3]))).toEqual(refused(4, [1, 1]));
    expect(new TestServer({ term: 4 }).answerTo(appendEntries(4, [1, 1]))).toEqual(refused(4, [1, 0]));
  });
});

describe("the follower's commit index", () => {
  test("R4, Raft figure 2: commitIndex follows leaderCommit, but not beyond the last entry of the request", () => {
    const server = new TestServer({ log: logOf(1, 1) });
    const commitAfter = (request: ReturnType<typeof appendEntries>): number => {
      server.answerTo(request);
      return server.status.commitIndex;
    };
    expect(commitAfter(appendEntries(1, [2, 1], { terms: [1, 1], leaderCommit: 3 }))).toBe(3);
    expect(commitAfter(appendEntries(1, [4, 1], { leaderCommit: 9 }))).toBe(4);
    expect(commitAfter(appendEntries(1, [4, 1], { leaderCommit: 2 }))).toBe(4);
    expect(server.committedEntries).toEqual([...logOf(1, 1, 1, 1)]);
  });

  test("R4: entries after the last one of the request are not committed, since they may come from another leader", () => {
    const server = new TestServer({ log: logOf(1, 1, 2, 2), term: 2 });
    expect(server.answerTo(appendEntries(3, [2, 1], { leaderCommit: 4 }))).toEqual(accepted(3));
    expect(server.status.commitIndex).toBe(2);
    expect(server.answerTo(appendEntries(3, [2, 1], { terms: [3, 3], leaderCommit: 4 }))).toEqual(
      accepted(3),
    );
    expect(server.committedEntries).toEqual([...logOf(1, 1, 3, 3)]);
  });

  test("R4: a refused AppendEntries commits nothing", () => {
    const server = new TestServer({ log: logOf(1, 1) });
    server.answerTo(appendEntries(3, [2, 2], { leaderCommit: 2 }));
    server.answerTo(appendEntries(0, [2, 1], { leaderCommit: 2 }));
    expect(server.status.commitIndex).toBe(0);
  });

  test("Raft figure 2: a restarted server learns commitIndex from the leader", () => {
    const server = new TestServer({ log: logOf(1, 1) });
    server.answerTo(appendEntries(1, [2, 1], { leaderCommit: 2 }));
    server.restart();
    expect(server.status.commitIndex).toBe(0);
    expect(server.committedEntries).toEqual([]);
  });
});

describe("R6: an AppendEntries that contradicts committed entries", () => {
  const contradictions: readonly (readonly [string, ReturnType<typeof appendEntries>])[] = [
    ["an entry of another term", appendEntries(3, [1, 1], { terms: [3] })],
    ["an entry of another term, after ones that match", appendEntries(3, [0, 0], { terms: [1, 1, 3, 3] })],
    ["a previous entry of another term", appendEntries(3, [3, 2], { terms: [3] })],
  ];
  for (const [what, request] of contradictions) {
    test(`R6: ${what}: is refused and reported as an event, and the log is unchanged`, () => {
      const server = new TestServer({ log: logOf(1, 1, 1, 1) });
      server.answerTo(appendEntries(1, [4, 1], { leaderCommit: 3 }));
      expect(server.answerTo({ ...request, leaderCommit: 9 })).toEqual(refused(3));
      expect(server.terms).toEqual([1, 1, 1, 1]);
      expect(server.status.commitIndex).toBe(3);
      expect(server.events.at(-1)).toMatchObject({ kind: "refused", leaderId: 1, term: 3 });
    });
  }

  test("R6: uncommitted entries are still replaced", () => {
    const server = new TestServer({ log: logOf(1, 1, 1, 1) });
    server.answerTo(appendEntries(1, [4, 1], { leaderCommit: 3 }));
    expect(server.answerTo(appendEntries(3, [3, 1], { terms: [3] }))).toEqual(accepted(3));
    expect(server.terms).toEqual([1, 1, 1, 3]);
  });
});

describe("requests written by hand", () => {
  test("Raft §5.3: a server follows a leader that is not a member of its configuration", () => {
    const server = new TestServer();
    const request = appendEntries(4, [0, 0], { leaderId: 99, terms: [4], leaderCommit: 1 });
    expect(server.answerTo(request)).toEqual(accepted(4));
    expect(server.status).toMatchObject({ currentTerm: 4, leaderId: 99, commitIndex: 1, lastLogIndex: 1 });
    server.tick(10);
    expect(server.status.role).toBe("preCandidate");
  });

  /** Requests that no leader sends: with terms that fall, that exceed the leader's own, or that are 0. */
  const impossible: readonly (readonly [string, readonly Term[]])[] = [
    ["an entry of a term before the previous one's", [1]],
    ["entries whose terms fall", [3, 2]],
    ["an entry of a term after the request's", [9]],
    ["an entry without a term", [0]],
  ];
  for (const [what, terms] of impossible) {
    test(`I2, Raft §5.3: ${what}: is refused, and the server continues`, () => {
      const server = new TestServer({ log: logOf(1, 2), term: 3 });
      expect(server.answerTo(appendEntries(3, [2, 2], { terms }))).toMatchObject({ term: 3, success: false });
      expect(server.terms).toEqual([1, 2]);
      server.restart();
      expect(server.terms).toEqual([1, 2]);
    });
  }

  test("I2: an entry of term 0 is refused even by an empty log", () => {
    const server = new TestServer();
    expect(server.answerTo(appendEntries(1, [0, 0], { terms: [0] }))).toMatchObject({ success: false });
    expect(server.terms).toEqual([]);
  });

  test("I2, R6: any AppendEntries gets a reply, and committed entries never change", async () => {
    const small = fc.integer({ min: -1, max: 6 });
    const anyRequest = fc
      .record({
        term: small,
        leaderId: fc.integer({ min: -1, max: 4 }),
        prev: fc.tuple(small, small),
        terms: fc.array(small, { maxLength: 4 }),
        leaderCommit: small,
      })
      .map(({ term, prev, ...rest }) => appendEntries(term, prev, rest));
    await fc.assert(
      fc.property(fc.array(anyRequest, { maxLength: 12 }), (requests) => {
        const server = new TestServer({ log: logOf(1, 1, 2), term: 2 });
        for (const request of requests) {
          const committed = [...server.committedEntries];
          expect(server.answerTo(request)).toMatchObject({ term: server.status.currentTerm });
          expect(server.log.slice(0, committed.length)).toEqual(committed);
        }
        server.restart();
        expect(server.log).toEqual([...server.disk.entries]);
      }),
    );
  });

  test("Raft §5.3: the stored entries are the ones that were sent", () => {
    const server = new TestServer({ log: logOf(1) });
    server.answerTo(appendEntries(2, [1, 1], { terms: [2, 2] }));
    expect(server.log.slice(1)).toEqual([...entriesOf(1, 2, 2)]);
  });
});

test("a request of an earlier term is refused without an event", () => {
  const server = new TestServer({ term: 2 });
  expect([server.answerTo(appendEntries(1, [0, 0])), server.events]).toEqual([refused(2), []]);
});

test("R11: the latest entry that a leader has called committed is committed when it arrives", () => {
  const server = new TestServer({ log: logOf(1), term: 1 });
  server.runTurn((raft) => {
    for (const index of [3, 2]) raft.learnCommitted({ index, term: 1 });
  });
  expect(server.status.commitIndex).toBe(0);
  server.answerTo(appendEntries(1, [1, 1], { terms: [1, 1, 1] }));
  expect(server.status.commitIndex).toBe(3);
});

test.each([
  ["no input", () => {}],
  ["a tick", (raft: Raft) => void raft.tick()],
  ["a heartbeat that asks for the sync", (raft: Raft) => raft.handleRequest(99, appendEntries(1, [2, 1]))],
  [
    "an entry that may not wait",
    (raft: Raft) => raft.handleRequest(99, appendEntries(1, [2, 1], { terms: [1] })),
  ],
  ["a request for its vote", (raft: Raft) => raft.handleRequest(99, requestVote(2, 2, [2, 1]))],
  ["a heartbeat of a new leader", (raft: Raft) => raft.handleRequest(99, appendEntries(2, [2, 1]))],
  ["a compaction", (raft: Raft) => expect(raft.compact({ index: 1, term: 1 }, 1)).toBe(true)],
])("R13: a spare that stops after %s, before its next turn, saves what it has applied", (_, input) => {
  const server = new TestServer({ log: logOf(1), term: 1 });
  server.ask({ ...appendEntries(1, [1, 1], { terms: [1], leaderCommit: 2 }), mayDeferSync: true });
  expect(server.disk.pendingBatchCount).toBe(0);
  const saved = server.runTurn((raft) => {
    input(raft);
    return raft.takeDeferredDiskWrites();
  });
  expect(saved?.writes[0]).toEqual({ kind: "append", entries: expect.arrayContaining([...entriesOf(1, 1)]) });
});

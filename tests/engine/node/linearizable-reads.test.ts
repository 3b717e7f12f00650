/** The groups of LinearizableReads, with a fake core. reads.test.ts has whole servers. */
import { expect, mock, test } from "bun:test";
import {
  LinearizableReads,
  requireReadyToRead,
  type ReadReadiness,
  type LinearizableReadsDependencies,
} from "../../../src/engine/node/linearizable-reads.ts";
import type { NodeMetricsRecorder } from "../../../src/engine/node/node-parts.ts";
import type { PeerReply } from "../../../src/engine/node/peer-message.ts";
import type { ReadIndexOutcome } from "../../../src/engine/raft/batch.ts";
import type { RaftStatus } from "../../../src/engine/raft/status.ts";
import { FakeContext } from "./fake-context.ts";

/** Server 1, which follows server 0 at first. */
class Server extends FakeContext {
  status = { id: 1, currentTerm: 1, leaderId: 0, commitIndex: 0 } as RaftStatus;
  /** The callbacks of the ReadIndex requests, and the reads that the core has accepted. */
  readonly requests: ((reply: PeerReply) => void)[] = [];
  readonly accepted: number[] = [];
  readonly learnCommitted = mock();
  readonly meter: Partial<NodeMetricsRecorder> = { recordConfirmedRead: mock(), recordFailedRead: mock() };
  readonly reads = new LinearizableReads({
    clock: this.clock,
    raft: {
      status: () => this.status,
      learnCommitted: this.learnCommitted,
      termAt: () => 1,
      readIndexWithoutHeartbeat: () => null,
      markEntryAwaitedByFollower: () => false,
      requestReadIndex: (id) => {
        if (this.status.leaderId !== 1) return { kind: "notLeader", leaderId: this.status.leaderId };
        this.accepted.push(id);
        return { kind: "accepted" };
      },
    },
    transport: {
      send: (_to, _request, settle) => void this.requests.push(settle),
    } as LinearizableReadsDependencies["transport"],
    appliedIndex: () => 0,
    followerLag: { recordReport() {}, requestReport() {}, observe() {} },
    maxPendingReads: 2,
    wake: this.wake,
    metrics: this.meter as NodeMetricsRecorder,
  });

  turn(changes: Partial<RaftStatus> = {}, ...outcomes: ReadIndexOutcome[]): void {
    this.status = { ...this.status, ...changes };
    this.reads.requestReadIndex();
    this.reads.settleReads(outcomes, this.status);
  }

  read(): Promise<ReadReadiness> {
    const readiness = this.reads.waitUntilReadable();
    this.turn();
    return readiness;
  }

  reply(readIndex: number | null): void {
    this.requests.shift()?.({ kind: "readIndexReply", readIndex });
    this.turn();
  }
}

const LEADER_LOST = { kind: "unavailable", why: "server 0 does not lead any more" };

test("a read and the leader's reply each request a turn, and a reply without an index fails the read", async () => {
  const server = new Server();
  const read = server.read();
  server.reply(null);
  expect([await server.outcomeOf(read), server.wakes]).toEqual([LEADER_LOST, 2]);
});

test.each([
  [{ currentTerm: 2 }, LEADER_LOST],
  [{ leaderId: null }, LEADER_LOST],
  [{ leaderId: null, commitIndex: 5 }, "pending"],
])(
  "C5: a confirmed read fails with its leader, unless its index is committed: %j",
  async (changes, outcome) => {
    const server = new Server();
    const read = server.read();
    server.reply(5);
    server.turn(changes);
    expect(await server.outcomeOf(read)).toEqual(outcome);
  },
);

test("the next read asks a new leader at once, and a late reply of the former one changes nothing", async () => {
  const server = new Server();
  const [first, second] = [server.read(), server.read()];
  server.turn({ currentTerm: 2, leaderId: 2 });
  expect([await server.outcomeOf(first), server.wakes]).toEqual([LEADER_LOST, 3]);
  server.turn();
  server.reply(0);
  expect(await server.outcomeOf(second)).toBe("pending");
  server.reply(0);
  expect(await server.outcomeOf(second)).toEqual({ kind: "ready" });
});

test("I3: a confirmed read waits for the log for exactly two seconds", async () => {
  const server = new Server();
  const read = server.read();
  server.reply(5);
  await server.pass(1999);
  server.turn();
  expect(await server.outcomeOf(read, 1)).toBe("pending");
  server.turn();
  expect(await server.outcomeOf(read)).toMatchObject({ kind: "unavailable" });
});

test("a follower does not pass the ReadIndex request of another server on, and an idle leader asks nothing", () => {
  const server = new Server();
  void server.reads.handleReadIndex({ kind: "readIndex" });
  server.turn();
  server.turn({ leaderId: 1 });
  expect([server.requests, server.accepted]).toEqual([[], []]);
});

test.each([
  [4, {}],
  [5, { indexTerm: 1 }],
])(
  "R11: a leader with commit index %d calls read index 5 committed only if it is",
  async (commitIndex, term) => {
    const server = new Server();
    const reply = server.reads.handleReadIndex({ kind: "readIndex" });
    server.turn({ leaderId: 1 });
    server.turn({ commitIndex }, { readId: 1, readIndex: 5 });
    expect(await reply).toEqual({ kind: "readIndexReply", readIndex: 5, ...term });
  },
);

test("P12: the lowest read index counts, because the no-op of an earlier leader may never be committed", () => {
  const server = new Server();
  void server.read();
  server.reply(6);
  server.turn({ currentTerm: 2, leaderId: 2 });
  void server.read();
  server.reply(5);
  expect(server.reads.lowestReadIndexSinceStartup).toBe(5);
});

test("a server counts its own failed reads, but not the ReadIndex requests that it refuses", async () => {
  const server = new Server();
  const reply = server.reads.handleReadIndex({ kind: "readIndex" });
  server.turn({ leaderId: null });
  expect(await reply).toMatchObject({ readIndex: null });
  expect(server.meter.recordFailedRead).not.toHaveBeenCalled();
  expect(await server.read()).toMatchObject({ kind: "notLeader" });
  expect(server.meter.recordFailedRead).toHaveBeenCalledTimes(1);
});

test("I3: each answered read frees one place", async () => {
  const server = new Server();
  server.turn({ leaderId: 1 });
  void server.read();
  for (let turns = 0; turns < 2; turns++) server.turn({}, { readId: 1, readIndex: 0 });
  const outcomes = [server.read(), server.read(), server.read()].map((read) => server.outcomeOf(read));
  expect(await Promise.all(outcomes)).toEqual(["pending", "pending", { kind: "overloaded" }]);
});

test("C5: a leader that stops answers its confirmed reads, and the requests of other servers", async () => {
  const server = new Server();
  server.turn({ leaderId: 1 });
  const reads = Promise.all([server.read(), server.reads.handleReadIndex({ kind: "readIndex" })]);
  server.turn({}, { readId: 1, readIndex: 5 });
  server.reads.stop();
  expect(await server.outcomeOf(reads)).toMatchObject([{ kind: "stopping" }, { readIndex: null }]);
});

test.each<[ReadReadiness, string]>([
  [{ kind: "notLeader", leaderId: null }, "notLeader"],
  [{ kind: "overloaded" }, "overloaded"],
  [{ kind: "stopping" }, "unavailable"],
  [{ kind: "unavailable", why: "" }, "unavailable"],
])("a read that ends as %j is the error %s", (readiness, code) => {
  expect(() => requireReadyToRead(readiness)).toThrow(expect.objectContaining({ code }));
});

test.each([
  [{}, []],
  [{ indexTerm: 1 }, [[{ index: 5, term: 1 }]]],
])("R11: a read index counts as committed only if the reply has its term: %j", (term, learned) => {
  const server = new Server();
  void server.read();
  server.requests.shift()?.({ kind: "readIndexReply", readIndex: 5, ...term });
  expect(server.learnCommitted.mock.calls).toEqual(learned);
});

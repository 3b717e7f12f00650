/** Real nodes and their routing, in virtual time. Server 0 leads first. */
import { expect, spyOn, test } from "bun:test";
import type { Command } from "../../../src/engine/kv/commands/command.ts";
import type { KvStateMachine } from "../../../src/engine/kv/state-machine.ts";
import type { ForwardRequest, LeaderLink } from "../../../src/routing/writes/leader-link.ts";
import type { WriteCaller } from "../../../src/routing/writes/pending-writes.ts";
import { createRouting } from "../../../src/routing/writes/routing.ts";
import { authCommand } from "../../engine/kv/auth/auth-arbitrary.ts";
import { NodeCluster } from "../../engine/node/node-cluster.ts";
import { longTest } from "../../long-test.ts";

type Fate = "delivered" | "replyLost" | "frozen";

const put = (key: string): Command => ({ kind: "put", key, value: "v", request: null, routed: null });

async function start(snapshots = {}) {
  const cluster = new NodeCluster(3, snapshots, { pipelinesOnlyFullBatches: true });
  const { clock } = cluster;
  const forwards: ForwardRequest[] = [];
  const net = { fate: (_to: number): Fate => "delivered" };
  const send = <R>(
    to: number,
    settle: (reply: never) => void,
    handle: (reply: (value: R) => void) => void,
  ) => {
    const fate = net.fate(to);
    if (fate === "frozen") return;
    clock.setTimer(cluster.latencyMs, () => {
      handle((reply) =>
        clock.setTimer(cluster.latencyMs, () => settle((fate === "replyLost" ? "lost" : reply) as never)),
      );
    });
  };
  const link: LeaderLink = {
    forward(to, request, settle) {
      forwards.push(request);
      send(to, settle, (reply) => at(to).forwardHandler.proposeForwarded(request, reply));
    },
    askLeader: (to, request, settle) =>
      send(to, settle, (reply) => void at(to).forwardHandler.handleAskLeader(request).then(reply)),
  };
  const limits = { maxPendingProposals: 1000, maxPendingBytes: 1_000_000 };
  const all = [0, 1, 2].map((id) =>
    createRouting({ node: cluster.node(id), clock, link, routerId: id + 1, limits }),
  );
  const at = (id: number) => all[id] as (typeof all)[number];
  await cluster.until(() => [0, 1, 2].every((id) => cluster.node(id).appliedIndex > 0));
  const write = (id: number, command: Command, writer: Partial<WriteCaller> = {}) =>
    at(id).writeRouting.write(command, {
      deadlineMs: clock.nowMs() + 7000,
      hasPermission: () => true,
      ...writer,
    });
  const ask = (id: number, isChange: boolean) =>
    at(id).leaderOnlyRequestRouting.askLeader("who", Buffer.alloc(0), {
      deadlineMs: clock.nowMs() + 7000,
      changesState: isChange,
      hasPermission: () => true,
    });
  const asked: number[] = [];
  for (const id of [0, 1, 2])
    at(id).forwardHandler.registerHandler("who", () => Buffer.from([asked.push(id) && id]));
  const versionAt = (id: number, key: string) => cluster.machines.get(id)?.store.get(key)?.version;
  return { cluster, clock, forwards, net, write, ask, asked, versionAt, at };
}

longTest(
  "the writes of a turn reach the leader in one message, and are applied at their member without a heartbeat",
  async () => {
    const { cluster, clock, forwards, write, versionAt } = await start();
    for (const round of ["a", "b", "c"]) {
      const sinceMs = clock.nowMs();
      const outcomes = await cluster.finish(Promise.all([1, 2, 3].map((n) => write(1, put(round + n)))));
      expect(outcomes.map(({ kind }) => kind)).toEqual(["done", "done", "done"]);
      expect(versionAt(1, `${round}3`)).toBe(1);
      expect(clock.nowMs() - sinceMs).toBeLessThan(10);
    }
    expect(forwards.map(({ commands }) => commands.length)).toEqual([3, 3, 3]);
  },
);

test.each([
  [5, [1]],
  [6, [1, 6]],
])("%d writes behind a message to a near leader make the messages %j", async (count, sizes) => {
  const { cluster, clock, forwards, net, write } = await start();
  await cluster.finish(write(1, put("quick")));
  forwards.length = 0;
  net.fate = () => "frozen";
  void write(1, put("first"));
  await clock.advance(1);
  for (let n = 0; n < count; n++) void write(1, put(`${n}`));
  await clock.advance(1);
  expect(forwards.map(({ commands }) => commands.length)).toEqual(sizes);
});

const ROUND_TRIP_MS = 40;

longTest.each([
  ["write", 0, 1],
  ["write", 1, 2],
  ["read", 0, 1],
  ["read", 1, 1],
  ["question", 0, 1],
  ["question", 1, 1],
] as const)(
  "between distant members, each concurrent %s at server %d takes %d round trips",
  async (kind, id, trips) => {
    const { cluster, clock, write, ask } = await start();
    cluster.latencyMs = ROUND_TRIP_MS / 2;
    await clock.advance(600);
    const calls = {
      write: () => write(id, put("k")),
      read: () => cluster.node(id).awaitLinearizableRead(),
      question: () => ask(id, false),
    };
    const durations: number[] = [];
    for (let n = 0; n < 30; n++) {
      const sinceMs = clock.nowMs();
      void calls[kind]().then(() => durations.push(clock.nowMs() - sinceMs));
      await clock.advance(n % 3 === 0 ? 0.5 : 4);
    }
    await cluster.until(() => durations.length === 30);
    expect(Math.min(...durations)).toBeGreaterThanOrEqual(trips * ROUND_TRIP_MS);
    expect(Math.max(...durations)).toBeLessThan((trips + 0.15) * ROUND_TRIP_MS);
  },
);

test("between near members, entries wait for the last reply", async () => {
  const { cluster, clock, write } = await start();
  await cluster.finish(write(0, put("first")));
  await clock.advance(10);
  const requests = cluster.record("appendEntries");
  const writes = [];
  for (let n = 0; n < 4; n++, await clock.advance(0.5)) writes.push(write(0, put("k")));
  await cluster.finish(Promise.all(writes));
  // The third message takes the first entry to the spare.
  expect(requests.map(({ entries }) => entries.length).filter((count) => count > 0)).toEqual([1, 3, 1]);
});

test("a follower with watches learns of each commit at once", async () => {
  const { cluster, clock, write } = await start();
  cluster.node(1).addObserver({ hasWatchingClients: () => true });
  // It may rest until its next reply.
  await clock.advance(5);
  for (let n = 0; n < 5; n++) {
    await cluster.finish(write(0, put("k")));
    await clock.advance(1);
    expect(cluster.node(1).appliedIndex).toBe(cluster.node(0).appliedIndex);
  }
});

/** Near members, of which one takes a write after the other. */
async function writingAt(id: number) {
  const started = await start();
  const { cluster, clock, write } = started;
  cluster.latencyMs = 0.25;
  /** Returns how long the call takes. */
  const timed = async (call: Promise<unknown>) => {
    const sinceMs = clock.nowMs();
    let endMs = Infinity;
    void call.then(() => (endMs = clock.nowMs()));
    while (clock.nowMs() < Math.min(endMs, sinceMs + 100)) await clock.advance(0.25);
    return endMs - sinceMs;
  };
  const writes = async (count: number) => {
    const durations: number[] = [];
    for (let n = 0; n < count; n++) durations.push(await timed(write(id, put("k"))));
    return durations;
  };
  const [plainMs = 0] = await writes(3);
  const behind = () =>
    [1, 2].filter((each) => cluster.node(each).status().lastLogIndex < cluster.node(0).appliedIndex);
  for (let n = 0; n < 10 && behind().length === 0; n++) await writes(1);
  expect(behind()).toHaveLength(1);
  return { ...started, timed, writes, plainMs, spare: behind()[0] as number };
}

const TICK_MS = 10;

test.each([0, 1, 2])(
  "R13: a follower that no write at server %d waits for gets them together, and syncs once per tick",
  async (id) => {
    const { cluster, clock, writes, plainMs, spare } = await writingAt(id);
    const requests = cluster.record("appendEntries");
    const syncsBefore = cluster.storage(spare).persists.length;
    expect(spare).not.toBe(id);
    expect(new Set(await writes(40))).toEqual(new Set([plainMs]));
    const ticks = 1 + (40 * plainMs) / TICK_MS;
    expect(requests.filter(({ entries }) => entries.length > 0).length).toBeLessThanOrEqual(40 + ticks);
    expect(cluster.storage(spare).persists.length - syncsBefore).toBeLessThanOrEqual(ticks);
    await clock.advance(2 * TICK_MS + 2);
    expect(cluster.node(spare).status().durableIndex).toBe(cluster.node(0).appliedIndex);
  },
);

test.each(["read", "write"])("R13: a %s at a spare does not wait for a tick", async (kind) => {
  const { cluster, timed, write, spare } = await writingAt(0);
  expect(
    await timed(kind === "read" ? cluster.node(spare).awaitLinearizableRead() : write(spare, put("k"))),
  ).toBeLessThanOrEqual(2);
});

test.each(["is cut off", "syncs slowly"])(
  "R13: when the other follower %s, one write waits for the spare",
  async (fault) => {
    const { cluster, writes, plainMs, spare } = await writingAt(0);
    if (fault === "is cut off") cluster.isolate(3 - spare);
    else cluster.storage(3 - spare).delayMs = 30;
    const [first, ...later] = await writes(60);
    expect(first).toBeLessThanOrEqual(5 + plainMs);
    expect(new Set(later)).toEqual(new Set([plainMs]));
  },
);

test("R13: a follower that is slower than the spare, but never late, becomes the spare", async () => {
  const { cluster, writes, plainMs, spare } = await writingAt(0);
  cluster.storage(3 - spare).delayMs = 3;
  const durations = await writes(300);
  expect(durations[0]).toBe(plainMs + 2);
  expect(new Set(durations.slice(80))).toEqual(new Set([plainMs]));
});

/** A spare that has applied entries whose sync it postpones, early in a tick. */
async function deferringSpare() {
  const writing = await writingAt(0);
  const { cluster, clock, timed, writes, spare } = writing;
  await clock.advance(2 * TICK_MS - (clock.nowMs() % TICK_MS));
  await writes(1);
  await timed(cluster.node(spare).awaitLinearizableRead());
  const { durableIndex, lastLogIndex } = cluster.node(spare).status();
  expect([durableIndex, lastLogIndex]).toEqual([lastLogIndex - 1, cluster.node(0).appliedIndex]);
  return { ...writing, lastLogIndex };
}

test("R13: a handover to a spare does not wait for a tick", async () => {
  const { cluster, clock, spare } = await deferringSpare();
  void cluster.node(0).transferLeadership(spare);
  await clock.advance(2);
  expect(cluster.node(spare).status().role).not.toBe("follower");
});

test("R13: a spare saves its entries at a clean stop", async () => {
  const { cluster, spare, lastLogIndex } = await deferringSpare();
  await cluster.finish(cluster.node(spare).stop());
  expect(cluster.storage(spare).entries.at(-1)?.index).toBe(lastLogIndex);
});

test("a follower with watches learns the commit of its own writes from the replies alone", async () => {
  const { cluster, writes } = await writingAt(1);
  cluster.node(1).addObserver({ hasWatchingClients: () => true });
  const requests = cluster.record("appendEntries");
  await writes(20);
  // Each follower still gets a heartbeat with every tick, which five writes take.
  expect(requests.filter(({ entries }) => entries.length === 0).length).toBeLessThanOrEqual(2 * 5);
});

test("L6: the question of a follower in a later term confirms no leadership", async () => {
  const { cluster, at } = await start();
  const { currentTerm, commitIndex } = cluster.node(0).status();
  cluster.isolate(0);
  const question = { topic: "who", body: Buffer.alloc(0), checkedIndex: commitIndex, timeoutMs: 1000 };
  const replies = [currentTerm, currentTerm + 1].map((term) =>
    at(0).forwardHandler.handleAskLeader({ ...question, asker: { id: 1, term } }),
  );
  expect((await cluster.finish(Promise.all(replies))).map(({ refusal }) => refusal)).toEqual([
    null,
    "notLeader",
  ]);
});

test("C1: a write whose reply is lost takes effect once", async () => {
  const { cluster, forwards, net, write, versionAt } = await start();
  cluster.intercept = (_, to, request) => (to === 1 && forwards.length < 3 ? null : request);
  net.fate = () => "replyLost";
  expect(await cluster.finish(write(1, put("k")))).toMatchObject({ result: { kind: "applied" } });
  await cluster.finish(write(0, put("later")));
  expect([forwards.length >= 3, versionAt(0, "k")]).toEqual([true, 1]);
});

test("F7: writes and questions that wait for a frozen leader go to the next one", async () => {
  const { cluster, clock, net, write, ask, versionAt } = await start();
  net.fate = (to) => (to === 0 ? "frozen" : "delivered");
  cluster.isolate(0);
  const sinceMs = clock.nowMs();
  const [one, two, answer] = await cluster.finish(
    Promise.all([write(1, put("a")), write(2, put("b")), ask(2, false)]),
  );
  expect([one.kind, two.kind, answer]).toEqual(["done", "done", Buffer.from([1])]);
  expect([versionAt(1, "a"), versionAt(2, "b")]).toEqual([1, 1]);
  expect(clock.nowMs() - sinceMs).toBeLessThan(1000);
});

test("C1: a leader that is deposed gets its own writes into the next leader's log", async () => {
  const { cluster, write, versionAt } = await start();
  cluster.isolate(0);
  const written = write(0, put("k"));
  await cluster.until(() => cluster.node(1).status().role === "leader");
  cluster.heal();
  expect((await cluster.finish(written)).kind).toBe("done");
  expect(versionAt(0, "k")).toBe(1);
});

longTest("C1: a write that a snapshot has skipped gets its remembered answer", async () => {
  const { cluster, forwards, write, versionAt } = await start({ entries: 5, keepEntries: 0 });
  cluster.intercept = (_, to, request) =>
    to === 1 && request.kind === "appendEntries" && request.entries.length > 0 ? null : request;
  const written = write(1, put("k"));
  await cluster.until(() => versionAt(0, "k") === 1);
  cluster.isolate(1);
  for (let n = 0; cluster.node(0).status().firstLogIndex < 5; n++)
    await cluster.finish(write(0, put(`${n}`)));
  cluster.intercept = (_from, _to, request) => request;
  cluster.heal();
  expect(await cluster.finish(written)).toEqual({
    kind: "done",
    result: { kind: "repeated", answer: { revision: 2, response: "" } },
  });
  expect([forwards.length > 1, versionAt(1, "k")]).toEqual([true, 1]);
});

test("a member that has not applied a change of rights checks them again", async () => {
  const { cluster, forwards, write, versionAt } = await start();
  cluster.intercept = (_, to, request) => (to === 1 && forwards.length === 0 ? null : request);
  await cluster.finish(write(0, authCommand({ kind: "addRole", role: "r" })));
  const isAllowed = () => cluster.machines.get(1)?.auth.roles.size === 0;
  expect(await cluster.finish(write(1, put("k"), { hasPermission: isAllowed }))).toEqual({ kind: "denied" });
  expect([forwards.length, versionAt(0, "k")]).toEqual([1, undefined]);
});

test("C8: after a doubt, a refusal is an unknown outcome", async () => {
  const { cluster, forwards, net, write } = await start();
  cluster.intercept = (_, to, request) => (to === 1 ? null : request);
  net.fate = () => "replyLost";
  expect(await cluster.finish(write(1, put("k"), { hasPermission: () => forwards.length === 0 }))).toEqual({
    kind: "unknown",
  });
});

longTest("C2: without a leader, a write that was never sent is not in doubt", async () => {
  const { cluster, write } = await start();
  cluster.isolate(1);
  await cluster.until(() => cluster.node(1).status().leaderId === null);
  expect(await cluster.finish(write(1, put("k")))).toEqual({ kind: "timedOut", refusal: null });
});

test("I3: writes wait for room in the leader's queue, and a full queue of the member refuses at once", async () => {
  const { cluster, write } = await start();
  const outcomes = await cluster.finish(
    Promise.all(Array.from({ length: 1001 }, (_, n) => write(1, put(`${n}`)))),
  );
  expect(outcomes.filter(({ kind }) => kind !== "done")).toEqual([{ kind: "overloaded" }]);
});

test("C1: a frontend's call that reaches a member twice is applied once, and answered twice", async () => {
  const { cluster, write, versionAt } = await start();
  const command = { ...put("k"), routed: { routerId: 99, routerCall: 1, pending: 1 } };
  const [first, second] = await cluster.finish(Promise.all([write(1, command), write(1, command)]));
  await cluster.finish(write(1, put("later")));
  expect([first.kind, second, versionAt(1, "k")]).toEqual(["done", first, 1]);
});

test("a write that needs leadership never leaves its member, and ends when that is deposed", async () => {
  const { cluster, clock, forwards, write } = await start();
  const needsLeadership = true;
  expect((await cluster.finish(write(0, put("a"), { failsIfNotLeader: needsLeadership }))).kind).toBe("done");
  expect((await cluster.finish(write(1, put("b"), { failsIfNotLeader: needsLeadership }))).kind).toBe(
    "timedOut",
  );
  cluster.isolate(0);
  const sinceMs = clock.nowMs();
  expect((await cluster.finish(write(0, put("c"), { failsIfNotLeader: needsLeadership }))).kind).toBe(
    "unknown",
  );
  expect(clock.nowMs() - sinceMs).toBeLessThan(2000);
  expect(forwards).toEqual([]);
});

test("C8: a change whose reply is lost is not made again", async () => {
  const { cluster, net, ask, asked } = await start();
  net.fate = () => "replyLost";
  expect([await cluster.finish(ask(1, true)), asked]).toEqual(["timedOut", [0]]);
});

test("W5: an urgent question is answered while a long entry is applied, unless it needs that entry", async () => {
  const { cluster, clock, write, ask, at } = await start();
  const leader = cluster.machines.get(0) as KvStateMachine;
  const [arrivals, urgency] = [[] as number[], { isNeeded: false }];
  at(0).forwardHandler.registerHandler("who", () => Buffer.from([Number(leader.isApplying)]), {
    onRequestArrived: () => void arrivals.push(clock.nowMs()),
    dependsOnUnappliedEntries: () => urgency.isNeeded,
  });
  const resume = spyOn(leader, "resumeApply").mockImplementation(() => (clock.stall(1), null));
  void write(0, { kind: "compact", revision: 1, request: null, routed: null });
  await cluster.until(() => leader.isApplying);
  expect(await cluster.finish(ask(1, false))).toEqual(Buffer.from([1]));
  urgency.isNeeded = true;
  const waiting = ask(1, false);
  await clock.advance(100);
  expect(arrivals).toHaveLength(2);
  resume.mockRestore();
  expect(await cluster.finish(waiting)).toEqual(Buffer.from([0]));
});

import { describe, expect, spyOn, test } from "bun:test";
import { RaftKvError } from "../../../src/base/errors.ts";
import { encodeCommand } from "../../../src/engine/kv/commands/command-codec.ts";
import { pause } from "../../../src/base/clock.ts";
import type { Node } from "../../../src/engine/node/node.ts";
import type { CommandOutcome } from "../../../src/engine/node/pending-proposals.ts";
import { appendEntries } from "../raft/raft-values.ts";
import { fill, ledByServer0, NodeCluster, put } from "./node-cluster.ts";

const ELECTION_MS = 400;

async function withLeader(size: number): Promise<NodeCluster> {
  const cluster = new NodeCluster(size);
  await cluster.clock.advance(ELECTION_MS);
  expect(cluster.node(0).status().role).toBe("leader");
  return cluster;
}

describe("the driver", () => {
  test("R2, R9: a put is done when a majority has stored it and the leader has applied it", async () => {
    const cluster = await withLeader(3);
    const outcome = cluster.node(0).execute(put("k", "v"));
    await cluster.clock.advance(20);
    expect(await outcome).toEqual({
      kind: "done",
      result: { kind: "applied", answer: { revision: 2, response: "" } },
    });
    expect(cluster.node(0).get("k")).toBe("v");
  });

  test("an observer is called before and after the turn that applies an entry", async () => {
    const cluster = await withLeader(1);
    const node = cluster.node(0);
    const calls: string[] = [];
    node.addObserver({
      beforeTurn: () => calls.push(`before ${node.health.keyCount}`),
      afterTurn: () => calls.push(`after ${node.health.keyCount}`),
    });
    await cluster.finish(node.execute(put("k", "v")));
    expect(calls.join()).toContain("before 0,after 1");
  });

  test("followers apply an entry before the next heartbeat", async () => {
    const cluster = await withLeader(3);
    await cluster.clock.advance(51);
    void cluster.node(0).execute(put("k", "v"));
    await cluster.clock.advance(12);
    expect([1, 2].map((id) => cluster.node(id).get("k"))).toEqual(["v", "v"]);
  });

  test("all puts of one turn share one write and one AppendEntries to each follower", async () => {
    const cluster = await withLeader(3);
    const before = cluster.storage(0).persists.length;
    const outcomes = Array.from({ length: 100 }, (_, i) => cluster.node(0).execute(put(`k${i}`, "v")));
    await cluster.clock.advance(20);
    await Promise.all(outcomes);
    expect(cluster.storage(0).persists.length - before).toBe(1);
    expect(cluster.storage(1).persists.at(-1)?.writes.length).toBe(1);
  });

  test("groups that arrive during an fsync share the next one", async () => {
    const cluster = await withLeader(1);
    cluster.storage(0).delayMs = 50;
    const before = cluster.storage(0).persists.length;
    const outcomes: Promise<CommandOutcome>[] = [];
    for (let i = 0; i < 10; i += 1) {
      outcomes.push(cluster.node(0).execute(put(`k${i}`, "v")));
      await cluster.clock.advance(1);
    }
    await cluster.clock.advance(200);
    await Promise.all(outcomes);
    expect(cluster.storage(0).persists.length - before).toBe(2);
  });

  test("a put on a follower fails with the id of the leader", async () => {
    const cluster = await withLeader(3);
    expect(await cluster.node(1).execute(put("k", "v"))).toEqual({ kind: "notLeader", leaderId: 0 });
  });

  test("R9: a put is done without the leader's disk when the followers have stored it", async () => {
    const cluster = await withLeader(3);
    cluster.storage(0).delayMs = null;
    const outcome = cluster.node(0).execute(put("k", "v"));
    await cluster.clock.advance(30);
    expect((await outcome).kind).toBe("done");
  });

  test("P5: after a failed fsync nothing is acknowledged, and onFailure is called", async () => {
    const cluster = await withLeader(1);
    cluster.storage(0).fails = true;
    const outcome = cluster.node(0).execute(put("k", "v"));
    await cluster.clock.advance(100);
    expect((await outcome).kind).toBe("unknown");
    expect(cluster.failures).toHaveLength(1);
    expect((await cluster.node(0).execute(put("k", "v"))).kind).toBe("stopping");
    expect(cluster.node(0).get("k")).toBeUndefined();
  });

  test("C2, C5, E8: an isolated leader steps down, and pending puts end as unknown", async () => {
    const cluster = await withLeader(3);
    cluster.isolate(0);
    const outcome = cluster.node(0).execute(put("k", "v"));
    await cluster.clock.advance(601);
    expect((await outcome).kind).toBe("unknown");
    expect(cluster.node(0).status().role).not.toBe("leader");
  });

  test("C5: a put ends as unknown if one message deposes the leader and replaces the entry", async () => {
    const cluster = await withLeader(3);
    cluster.isolate(0);
    const outcome = cluster.node(0).execute(put("k", "lost"));
    const { currentTerm, lastLogIndex, commitIndex } = cluster.node(0).status();
    const entry = { index: commitIndex + 1, term: currentTerm + 1, payload: { kind: "noop" } } as const;
    const next = { ...entry, index: commitIndex + 2 };
    expect(lastLogIndex).toBe(entry.index);
    void cluster.node(0).handleRequest({
      kind: "appendEntries",
      term: currentTerm + 1,
      leaderId: 1,
      prevLogIndex: commitIndex,
      prevLogTerm: currentTerm,
      entries: [entry, next],
      leaderCommit: next.index,
      round: 0,
    });
    await cluster.clock.advance(20);
    expect((await outcome).kind).toBe("unknown");
    expect(cluster.node(0).appliedIndex).toBe(next.index);
  });

  test("E7: a server that was isolated disturbs neither the leader nor the term", async () => {
    const cluster = await withLeader(3);
    const { currentTerm } = cluster.node(0).status();
    cluster.isolate(2);
    await cluster.clock.advance(5000);
    cluster.heal();
    await cluster.clock.advance(1000);
    expect(cluster.node(0).status()).toMatchObject({ role: "leader", currentTerm });
  });

  test("I3: puts over the limit are refused at once", async () => {
    const cluster = await withLeader(3);
    const outcomes = Array.from({ length: 300 }, (_, i) => cluster.node(0).execute(put(`k${i}`, "v")));
    await cluster.clock.advance(50);
    const kinds = (await Promise.all(outcomes)).map(({ kind }) => kind);
    expect(kinds.filter((kind) => kind === "done")).toHaveLength(200);
    expect(kinds.slice(200)).toEqual(Array.from({ length: 100 }, () => "overloaded"));
  });

  test("I3: the bytes of pending puts are limited, but a single put may exceed the limit", async () => {
    const cluster = await withLeader(3);
    const large = cluster.node(0).execute(put("k", "x".repeat(2_000_000)));
    expect((await cluster.node(0).execute(put("k", "v"))).kind).toBe("overloaded");
    await cluster.clock.advance(50);
    expect((await large).kind).toBe("done");
  });

  test("P1: after a restart every server has all acknowledged puts", async () => {
    const cluster = await withLeader(3);
    const outcomes = Array.from({ length: 150 }, (_, i) => cluster.node(0).execute(put(`k${i}`, `v${i}`)));
    await cluster.clock.advance(50);
    await Promise.all(outcomes);
    await cluster.finish(Promise.all([0, 1, 2].map((id) => cluster.node(id).stop())));
    for (const id of [0, 1, 2]) cluster.start(id);
    await cluster.clock.advance(2 * ELECTION_MS);
    for (const id of [0, 1, 2]) expect(cluster.node(id).get("k149")).toBe("v149");
  });

  test("a follower applies a log of several batches", async () => {
    const cluster = await withLeader(3);
    for (let round = 0; round < 3; round += 1) {
      const outcomes = Array.from({ length: 150 }, (_, i) => cluster.node(0).execute(put(`k${i}`, "v")));
      await cluster.clock.advance(50);
      await Promise.all(outcomes);
    }
    expect(cluster.node(1).appliedIndex).toBe(451);
  });
});

test.each<[string, (node: Node) => unknown]>([
  ["a put", (node) => node.execute(put("k", "v"))],
  ["a read", (node) => node.awaitLinearizableRead()],
  ["a change of the members", (node) => node.changeConfiguration({ kind: "remove", id: 2 })],
  ["a transfer", (node) => node.transferLeadership(1)],
])("%s does not wait for the next tick", async (_, call) => {
  const cluster = await withLeader(3);
  await cluster.clock.advance(15);
  const arrived = spyOn(cluster, "intercept");
  call(cluster.node(0));
  await cluster.clock.advance(1);
  expect(arrived).toHaveBeenCalled();
});

test("all inputs before a turn share it, and committed entries beyond one batch do not wait for a tick", async () => {
  const cluster = await withLeader(1);
  const { timerCount } = cluster.clock;
  for (let count = 0; count < 150; count++) void cluster.node(0).execute(put("k", "v"));
  expect([cluster.clock.timerCount, cluster.node(0).health.proposalCounts.pending]).toEqual([
    timerCount + 1,
    150,
  ]);
  await cluster.clock.advance(1);
  expect(cluster.node(0).health.proposalCounts).toEqual({ pending: 0, failed: 0 });
});

test("W1: watches learn of changes once per turn, and also before a compaction", async () => {
  const cluster = await withLeader(1);
  const told: number[] = [];
  cluster.onApplied = () => told.push(cluster.node(0).appliedIndex);
  const compact = { kind: "compact", revision: 3, request: null, routed: null } as const;
  for (const command of [put("a", ""), put("b", ""), compact, put("c", "")])
    void cluster.node(0).execute(command);
  await cluster.clock.advance(50);
  expect(told).toEqual([3, 5]);
});

test("W5: only the leader confirms its leadership, and a follower asks no other server", async () => {
  const cluster = await withLeader(3);
  expect(await cluster.finish(cluster.node(0).confirmLeadership().waitUntilApplied())).toBe(true);
  const requests = cluster.record("readIndex");
  expect([await cluster.finish(cluster.node(1).confirmLeadership().waitUntilApplied()), requests]).toEqual([
    false,
    [],
  ]);
});

test("C5: a put and a change that wait together both end when the leader steps down", async () => {
  const cluster = await withLeader(3);
  const node = cluster.node(0);
  cluster.isolate(0);
  const outcomes = Promise.all([
    node.execute(put("k", "v")),
    node.changeConfiguration({ kind: "remove", id: 2 }),
  ]);
  expect(await cluster.finish(outcomes, 600)).toMatchObject([{ kind: "unknown" }, { kind: "unknown" }]);
});

test("entries without a command count for the next snapshot", async () => {
  const cluster = await ledByServer0(1, { bytes: 64 });
  await cluster.until(() => cluster.count("snapshotTaken") === 1, 100);
});

describe("a server that stops", () => {
  test("closes its store after the last write, applies nothing more, and refuses requests", async () => {
    const cluster = await withLeader(1);
    const [node, store] = [cluster.node(0), cluster.storage(0)];
    const entriesAtClose: number[] = [];
    store.close = async () => void entriesAtClose.push(store.entries.length);
    store.delayMs = 50;
    void node.execute(put("k", "v"));
    await cluster.finish(pause(cluster.clock, 1));
    await cluster.finish(node.stop());
    expect([entriesAtClose, node.status().commitIndex, cluster.clock.timerCount]).toEqual([[2], 1, 0]);
    const refused = node.handleRequest(appendEntries(2, [0, 0])).catch((error: unknown) => error);
    expect(await refused).toMatchObject({ code: "unavailable" });
  });

  test("leaves no timer for a write that waited for disk space", async () => {
    const cluster = await withLeader(1);
    cluster.storage(0).full = true;
    await cluster.finish(cluster.node(0).execute(put("k", "v")));
    expect(cluster.events.at(-1)?.event.kind).toBe("diskFull");
    await cluster.finish(cluster.node(0).stop());
    expect(cluster.clock.timerCount).toBe(0);
  });

  test("P5: reports it if its last write fails", async () => {
    const cluster = await withLeader(1);
    Object.assign(cluster.storage(0), { delayMs: 50, fails: true });
    void cluster.node(0).execute(put("k", "v"));
    await cluster.clock.advance(1);
    await cluster.finish(cluster.node(0).stop());
    expect(cluster.failures).toMatchObject([{ code: "io" }]);
  });
});

test("P5: a server halts before it reports a failure, and reports only the first one", async () => {
  const cluster = await ledByServer0(1, { entries: 2 });
  const store = cluster.storage(0);
  store.prepareSnapshot = () => pause(cluster.clock, 20).then(() => Promise.reject(new Error("EIO")));
  await fill(cluster, 0, 1);
  const error = new RaftKvError("diskFull", "the store does not wait");
  store.persist = () => Promise.reject(error);
  const reported: unknown[] = [];
  cluster.failures.push = (failure) => reported.push([failure, cluster.closedTransports.has(0)]);
  await cluster.finish(cluster.node(0).execute(put("k", "v")));
  await cluster.finish(cluster.node(0).stop());
  expect(reported).toEqual([[error, true]]);
});

test("no entry after the rights index changes rights: it is the leader's no-op or last change, and 0 on others", async () => {
  const cluster = await ledByServer0(3);
  const node = cluster.node(0);
  await fill(cluster, 0, 1);
  expect([node.lastAuthChangeIndex, cluster.node(1).lastAuthChangeIndex]).toEqual([1, 0]);
  node.propose(encodeCommand(put("k", "v")), true, () => {});
  await fill(cluster, 0, 1);
  expect(node.lastAuthChangeIndex).toBe(3);
});

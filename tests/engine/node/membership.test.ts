/** Configuration changes. Server 0 leads at first. */
import { describe, expect, test } from "bun:test";
import type { ConfigurationChangeOutcome } from "../../../src/engine/node/pending-proposals.ts";
import {
  initialConfiguration,
  votersOf,
  type ConfigurationChange,
} from "../../../src/engine/raft/configuration.ts";
import type { MemberId } from "../../../src/engine/raft/entry.ts";
import { fill, ledByServer0, type NodeCluster, put } from "./node-cluster.ts";

/** Requests the change from server `id`, and retries while the server is not ready for one. */
async function change(
  cluster: NodeCluster,
  id: MemberId,
  wanted: ConfigurationChange,
): Promise<ConfigurationChangeOutcome> {
  for (let i = 0; ; i += 1) {
    const outcome = await cluster.finish(cluster.node(id).changeConfiguration(wanted));
    if (outcome.kind !== "refused" || outcome.why !== "notReady" || i === 100) return outcome;
    await cluster.clock.advance(5);
  }
}

function add(id: MemberId): ConfigurationChange {
  return { kind: "add", id, address: "" };
}

/** Promotes server `id` as soon as it has caught up. */
async function promote(cluster: NodeCluster, leader: MemberId, id: MemberId): Promise<void> {
  for (let i = 0; i < 100; i += 1) {
    const outcome = await change(cluster, leader, { kind: "promote", id });
    if (outcome.kind === "done") return;
    expect(outcome).toEqual({ kind: "refused", why: "notCaughtUp" });
    await cluster.clock.advance(20);
  }
  throw new Error(`server ${id} does not catch up`);
}

function hasCaughtUp(cluster: NodeCluster, id: MemberId): boolean {
  return cluster.node(id).appliedIndex === cluster.node(0).appliedIndex;
}

describe("a new server", () => {
  test("M5: does not campaign, write or read before it is added", async () => {
    const cluster = await ledByServer0(3);
    const node = cluster.join(3);
    await cluster.clock.advance(5000);
    expect(node.status()).toMatchObject({ role: "follower", currentTerm: 0, configuration: [] });
    expect(await cluster.finish(node.execute(put("k", "v")))).toEqual({ kind: "notLeader", leaderId: null });
    expect(await cluster.finish(node.awaitLinearizableRead())).toEqual({ kind: "notLeader", leaderId: null });
    expect(await change(cluster, 3, add(3))).toEqual({ kind: "notLeader", leaderId: null });
    expect(cluster.node(0).status()).toMatchObject({ role: "leader", currentTerm: 1 });
  });

  test("M5: receives the whole log, and votes after its promotion", async () => {
    const cluster = await ledByServer0(3);
    await fill(cluster, 0, 50);
    cluster.join(3);
    expect(await change(cluster, 0, add(3))).toEqual({ kind: "done" });
    expect(votersOf(cluster.node(0).status().configuration)).toEqual([0, 1, 2]);
    await cluster.until(() => hasCaughtUp(cluster, 3));
    await promote(cluster, 0, 3);
    await cluster.until(() => votersOf(cluster.node(3).status().configuration).length === 4);
    expect(await cluster.finish(cluster.node(3).awaitLinearizableRead())).toEqual({ kind: "ready" });
    expect(cluster.node(3).health.keyCount).toBe(50);
    // Three of the four voters are a majority, two are not.
    cluster.isolate(1);
    await fill(cluster, 0, 10);
    cluster.isolate(2);
    const outcome = cluster.node(0).execute(put("k", "v"));
    expect((await cluster.finish(outcome)).kind).toBe("unknown");
  });

  test("S5, M5: learns the members from a snapshot, and knows them after a restart", async () => {
    const cluster = await ledByServer0(3, { entries: 100, keepEntries: 5 });
    await fill(cluster, 0, 300);
    await cluster.until(() => cluster.node(0).status().firstLogIndex > 50);
    cluster.join(3);
    expect(await change(cluster, 0, add(3))).toEqual({ kind: "done" });
    await cluster.until(() => hasCaughtUp(cluster, 3));
    expect(cluster.count("installed", 3)).toBe(1);
    await promote(cluster, 0, 3);
    await cluster.until(() => hasCaughtUp(cluster, 3));
    cluster.killAndStart(3);
    expect(cluster.node(3).status().configuration).toEqual(initialConfiguration([0, 1, 2, 3]));
    await fill(cluster, 0, 200, { first: 300 });
    await cluster.until(() => cluster.count("snapshotTaken", 3) > 0 && hasCaughtUp(cluster, 3));
    cluster.killAndStart(3);
    expect(cluster.node(3).status().configuration).toEqual(initialConfiguration([0, 1, 2, 3]));
    expect(cluster.failures).toEqual([]);
  });

  test("S5: takes no snapshot before it knows the members", async () => {
    const cluster = await ledByServer0(1, { entries: 50 });
    cluster.storage(0).fullForSnapshots = true;
    await fill(cluster, 0, 300);
    const node = cluster.join(1);
    // Withhold the end of the log, where the entry with the members is.
    cluster.intercept = (_from, to, request) => {
      if (to !== 1 || request.kind !== "appendEntries") return request;
      const entries = request.entries.slice(0, Math.max(0, 200 - request.prevLogIndex));
      return { ...request, entries };
    };
    await change(cluster, 0, add(1));
    await cluster.until(() => node.appliedIndex === 200);
    await cluster.clock.advance(100);
    const taken = node.maintenance.takeSnapshot().catch((error: unknown) => error);
    expect(await cluster.finish(taken)).toMatchObject({ code: "unavailable" });
    expect(cluster.storage(1).prepareCount).toBe(0);
    cluster.intercept = (_from, _to, request) => request;
    await cluster.until(() => cluster.count("snapshotTaken", 1) === 1);
    expect(cluster.failures).toEqual([]);
  });
});

describe("a change", () => {
  test("M2: is refused while another one is not committed", async () => {
    const cluster = await ledByServer0(3);
    await cluster.clock.advance(100);
    for (const id of [3, 4]) cluster.join(id);
    const first = cluster.node(0).changeConfiguration(add(3));
    expect(await cluster.node(0).changeConfiguration(add(4))).toEqual({ kind: "refused", why: "inProgress" });
    expect(await cluster.finish(first)).toEqual({ kind: "done" });
    expect(await change(cluster, 0, add(4))).toEqual({ kind: "done" });
    expect(
      cluster
        .node(0)
        .status()
        .configuration.map(({ id }) => id),
    ).toEqual([0, 1, 2, 3, 4]);
  });

  test("fails on a follower with the id of the leader", async () => {
    const cluster = await ledByServer0(3);
    expect(await change(cluster, 1, add(3))).toEqual({ kind: "notLeader", leaderId: 0 });
  });

  test("C2, M3: ends as unknown if the leader is deposed, and is undone when its log is truncated", async () => {
    const cluster = await ledByServer0(3);
    await cluster.clock.advance(100);
    cluster.isolate(0);
    const outcome = await change(cluster, 0, add(3));
    expect(outcome.kind).toBe("unknown");
    expect(cluster.node(0).status().configuration).toHaveLength(4);
    cluster.heal();
    await cluster.until(() => cluster.node(0).status().configuration.length === 3);
    expect(cluster.count("configurationChanged", 0)).toBe(2);
  });

  test("C5: ends as unknown when the disk is full or the server stops; later ones are refused", async () => {
    const cluster = await ledByServer0(1);
    cluster.storage(0).full = true;
    expect((await change(cluster, 0, add(1))).kind).toBe("unknown");
    expect(await change(cluster, 0, add(2))).toEqual({ kind: "diskFull" });
    const other = await ledByServer0(1);
    other.storage(0).delayMs = 1000;
    const outcome = other.node(0).changeConfiguration(add(1));
    const stopped = other.node(0).stop();
    expect((await other.finish(outcome, 500)).kind).toBe("unknown");
    await other.finish(stopped);
    expect(await change(other, 0, add(2))).toEqual({ kind: "stopping" });
  });
});

describe("membership", () => {
  test("M4: a leader that removes itself commits the change and transfers its leadership", async () => {
    const cluster = await ledByServer0(3);
    await fill(cluster, 0, 10);
    expect(await change(cluster, 0, { kind: "remove", id: 0 })).toEqual({ kind: "done" });
    await cluster.until(() => [1, 2].some((id) => cluster.isReady(id)), 100);
    const leader = cluster.isReady(1) ? 1 : 2;
    const { currentTerm } = cluster.node(leader).status();
    await fill(cluster, leader, 10);
    const messages = cluster.record("appendEntries");
    await cluster.clock.advance(5000);
    expect(cluster.node(leader).status()).toMatchObject({ role: "leader", currentTerm });
    expect(cluster.node(0).status().role).not.toBe("leader");
    // One heartbeat every 50 ms to the remaining follower, none to the removed server.
    expect(messages.length).toBeLessThanOrEqual(101);
    expect((await cluster.finish(cluster.node(0).awaitLinearizableRead())).kind).not.toBe("ready");
  });

  test("M4: a leader that removes itself answers the writes that are committed with the change", async () => {
    const cluster = await ledByServer0(3);
    await fill(cluster, 0, 10);
    const writes = Array.from({ length: 8 }, (_, n) => cluster.node(0).execute(put(`k${n}`, "v")));
    const removal = cluster.node(0).changeConfiguration({ kind: "remove", id: 0 });
    const outcomes = await cluster.finish(Promise.all([...writes, removal]));
    expect(outcomes.map(({ kind }) => kind)).toEqual(outcomes.map(() => "done"));
  });

  test("M4: a removed server does not disturb the others, even after a restart", async () => {
    const cluster = await ledByServer0(3);
    cluster.isolate(2);
    expect(await change(cluster, 0, { kind: "remove", id: 2 })).toEqual({ kind: "done" });
    cluster.heal();
    cluster.killAndStart(2);
    await cluster.clock.advance(5000);
    expect(cluster.node(0).status()).toMatchObject({ role: "leader", currentTerm: 1 });
    await fill(cluster, 0, 10);
  });

  test("a cluster grows from one server to three and shrinks to two while clients write", async () => {
    const cluster = await ledByServer0(1);
    let writes = 0;
    const writing = { over: false };
    const client = async (): Promise<void> => {
      while (!writing.over) {
        expect(await cluster.node(0).execute(put(`k${writes % 7}`, `${writes}`))).toMatchObject({
          kind: "done",
        });
        writes += 1;
      }
    };
    const clients = Promise.all([client(), client()]);
    for (const id of [1, 2]) {
      cluster.join(id);
      expect(await change(cluster, 0, add(id))).toEqual({ kind: "done" });
      await promote(cluster, 0, id);
    }
    expect(await change(cluster, 0, { kind: "remove", id: 1 })).toEqual({ kind: "done" });
    writing.over = true;
    await cluster.finish(clients);
    expect(writes).toBeGreaterThan(50);
    expect(votersOf(cluster.node(0).status().configuration)).toEqual([0, 2]);
    await cluster.until(() => hasCaughtUp(cluster, 2));
    expect(cluster.node(0).status().currentTerm).toBe(1);
  });
});

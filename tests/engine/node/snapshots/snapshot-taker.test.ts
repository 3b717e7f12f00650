import { describe, expect, test } from "bun:test";
import { requireDefined } from "../../../../src/base/assert.ts";
import type { SnapshotOptions } from "../../../../src/engine/node/node-parts.ts";
import { initialConfiguration } from "../../../../src/engine/raft/configuration.ts";
import { fill, NodeCluster, put } from "../node-cluster.ts";

const ELECTION_MS = 400;

async function singleServer(snapshots: Partial<SnapshotOptions>): Promise<NodeCluster> {
  const cluster = new NodeCluster(1, snapshots);
  await cluster.clock.advance(ELECTION_MS);
  expect(cluster.node(0).status().role).toBe("leader");
  return cluster;
}

/** Takes a snapshot, whose file counts as 400 kB from then on. */
async function takeLargeSnapshot(cluster: NodeCluster): Promise<void> {
  await cluster.finish(cluster.node(0).maintenance.takeSnapshot());
  Object.defineProperty(cluster.storage(0), "snapshotFile", { value: { size: 400_000, hasKeys: false } });
}

describe("a snapshot is due when the log has grown", () => {
  test("by `entries` entries since the last one", async () => {
    const cluster = await singleServer({ entries: 100 });
    await fill(cluster, 0, 98);
    await cluster.clock.advance(100);
    expect(cluster.count("snapshotTaken")).toBe(0);
    await fill(cluster, 0, 1, { first: 98 });
    await cluster.until(() => cluster.count("snapshotTaken") === 1);
    expect(cluster.storage(0).snapshotInfo?.position).toEqual({ index: 100, term: 1 });
    await fill(cluster, 0, 99, { first: 99 });
    await cluster.clock.advance(100);
    expect(cluster.count("snapshotTaken")).toBe(1);
    await fill(cluster, 0, 1, { first: 198 });
    await cluster.until(() => cluster.count("snapshotTaken") === 2);
  });

  test("by `bytes` bytes, also across a restart", async () => {
    const cluster = await singleServer({ bytes: 100_000 });
    await fill(cluster, 0, 6, { valueLength: 10_000 });
    await cluster.restart(0);
    await cluster.clock.advance(ELECTION_MS);
    await fill(cluster, 0, 3, { valueLength: 10_000 });
    await cluster.clock.advance(100);
    expect(cluster.count("snapshotTaken")).toBe(0);
    await fill(cluster, 0, 1, { valueLength: 10_000 });
    await cluster.until(() => cluster.count("snapshotTaken") === 1);
  });

  test("by half the size of the last snapshot, if that is more", async () => {
    const cluster = await singleServer({ bytes: 100_000 });
    await takeLargeSnapshot(cluster);
    const before = cluster.count("snapshotTaken");
    await fill(cluster, 0, 19, { valueLength: 10_000 });
    await cluster.clock.advance(100);
    expect(cluster.count("snapshotTaken")).toBe(before);
    await fill(cluster, 0, 1, { valueLength: 10_000 });
    await cluster.until(() => cluster.count("snapshotTaken") === before + 1);
  });

  test("by an eighth of the last snapshot, if nothing was written for ten seconds", async () => {
    const cluster = await singleServer({ bytes: 10_000 });
    await takeLargeSnapshot(cluster);
    const before = cluster.count("snapshotTaken");
    await fill(cluster, 0, 4, { valueLength: 10_000 });
    await cluster.clock.advance(20_000);
    expect(cluster.count("snapshotTaken")).toBe(before);
    await fill(cluster, 0, 2, { valueLength: 10_000 });
    await cluster.clock.advance(9_000);
    expect(cluster.count("snapshotTaken")).toBe(before);
    await cluster.clock.advance(2_000);
    expect(cluster.count("snapshotTaken")).toBe(before + 1);
  });
});

describe("taking a snapshot", () => {
  test("S5: a snapshot contains the state of one moment, and puts continue meanwhile", async () => {
    const cluster = await singleServer({ entries: 500 });
    cluster.storage(0).snapshotDelayMs = 20;
    await fill(cluster, 0, 499, { valueLength: 1000 });
    await cluster.until(() => cluster.storage(0).prepared !== null);
    const puts = Array.from({ length: 100 }, (_, i) => cluster.node(0).execute(put(`k${i}`, "later")));
    await cluster.clock.advance(10);
    expect((await Promise.all(puts)).every(({ kind }) => kind === "done")).toBe(true);
    expect(cluster.storage(0).prepared).toBe("unfinished");
    await cluster.until(() => cluster.count("snapshotTaken") === 1);
    const { snapshot } = cluster.storage(0).recovered(0, initialConfiguration([0]));
    expect(snapshot?.info.position.index).toBe(500);
    expect(snapshot?.state.store.get("k0")?.value.startsWith("k0...")).toBe(true);
    expect(snapshot?.state.store.keyCount).toBe(499);
  });

  test("S1: a server that is killed during a snapshot restarts from the older snapshot and the log", async () => {
    const cluster = await singleServer({ entries: 200 });
    await fill(cluster, 0, 250);
    await cluster.until(() => cluster.count("snapshotTaken") === 1);
    cluster.storage(0).snapshotDelayMs = 1000;
    await fill(cluster, 0, 250, { first: 250 });
    await cluster.until(() => cluster.storage(0).prepared !== null);
    const { index } = cluster.storage(0).snapshotInfo?.position ?? { index: 0 };
    cluster.killAndStart(0);
    expect(cluster.node(0).appliedIndex).toBe(index);
    await cluster.until(() => cluster.node(0).health.keyCount === 500);
  });

  test("S2: the log is compacted up to `keepEntries` before the snapshot", async () => {
    const cluster = await singleServer({ entries: 100, keepEntries: 30 });
    await fill(cluster, 0, 99);
    await cluster.until(() => cluster.count("snapshotTaken") === 1);
    expect(cluster.node(0).status()).toMatchObject({ snapshotIndex: 100, firstLogIndex: 71 });
    expect(cluster.storage(0).persists.flatMap(({ writes }) => writes)).toContainEqual({
      kind: "compact",
      snapshot: { index: 100, term: 1 },
      through: 70,
    });
  });

  test("S5, C1: after a restart from a snapshot, the server has its term and data and recognizes retries", async () => {
    const cluster = await singleServer({ entries: 100, keepEntries: 0 });
    const retried = {
      kind: "put",
      key: "r",
      value: "1",
      routed: null,
      request: { clientId: 7, requestId: 9 },
    } as const;
    const first = cluster.node(0).execute(retried);
    await fill(cluster, 0, 150);
    expect(await first).toMatchObject({ result: { kind: "applied" } });
    await cluster.until(() => cluster.storage(0).snapshotInfo !== null);
    cluster.killAndStart(0);
    expect(cluster.node(0).status().currentTerm).toBe(1);
    expect(cluster.node(0).get("r")).toBe("1");
    await cluster.clock.advance(ELECTION_MS);
    const again = cluster.node(0).execute(retried);
    await cluster.clock.advance(20);
    expect(await again).toEqual({ kind: "done", result: { kind: "repeated", answer: null } });
  });

  test("P6: a snapshot that fails on a full disk is retried, and puts continue", async () => {
    const cluster = await singleServer({ entries: 100 });
    cluster.storage(0).fullForSnapshots = true;
    await fill(cluster, 0, 300);
    await cluster.until(() => cluster.count("snapshotFailed") === 1);
    await cluster.clock.advance(4000);
    expect(cluster.storage(0)).toMatchObject({ prepareCount: 1, prepared: null });
    cluster.storage(0).fullForSnapshots = false;
    await cluster.until(() => cluster.count("snapshotTaken") === 1, 2000);
    expect(cluster.failures).toEqual([]);
  });
});

describe("a snapshot on demand", () => {
  test("contains every write that was acknowledged before the request", async () => {
    const cluster = await singleServer({});
    await fill(cluster, 0, 50);
    const { lastLogIndex } = cluster.node(0).status();
    const taken = cluster.node(0).maintenance.takeSnapshot();
    await cluster.clock.advance(50);
    const info = await taken;
    expect(info.position.index).toBe(lastLogIndex);
    expect(cluster.storage(0).snapshotInfo).toEqual(info);
  });

  test("returns the last snapshot if nothing was applied since", async () => {
    const cluster = await singleServer({});
    await fill(cluster, 0, 50);
    void cluster.node(0).maintenance.takeSnapshot();
    await cluster.clock.advance(50);
    const again = cluster.node(0).maintenance.takeSnapshot();
    await cluster.clock.advance(50);
    expect((await again).position.index).toBe(cluster.node(0).appliedIndex);
    expect(cluster.storage(0).prepareCount).toBe(1);
  });

  test("is begun after the current one, once for all callers", async () => {
    const cluster = await singleServer({});
    cluster.storage(0).snapshotDelayMs = 50;
    await fill(cluster, 0, 50);
    const first = cluster.node(0).maintenance.takeSnapshot();
    await cluster.clock.advance(10);
    await fill(cluster, 0, 1);
    const others = [cluster.node(0).maintenance.takeSnapshot(), cluster.node(0).maintenance.takeSnapshot()];
    await cluster.clock.advance(1000);
    const indexes = (await Promise.all([first, ...others])).map(({ position }) => position.index);
    expect(indexes).toEqual([51, 52, 52]);
    expect(cluster.storage(0).prepareCount).toBe(2);
  });

  test("P6: fails on a full disk and leaves no file", async () => {
    const cluster = await singleServer({});
    await fill(cluster, 0, 50);
    cluster.storage(0).fullForSnapshots = true;
    const taken = cluster
      .node(0)
      .maintenance.takeSnapshot()
      .catch((error: unknown) => error);
    await cluster.clock.advance(50);
    expect(await taken).toMatchObject({ code: "diskFull" });
    expect(cluster.storage(0).prepared).toBeNull();
  });

  test("fails when the server stops and leaves no file", async () => {
    const cluster = await singleServer({});
    await fill(cluster, 0, 50);
    cluster.storage(0).snapshotDelayMs = 50;
    const taken = cluster
      .node(0)
      .maintenance.takeSnapshot()
      .catch((error: unknown) => error);
    await cluster.clock.advance(10);
    expect(cluster.storage(0).prepared).toBe("unfinished");
    const stopped = cluster.node(0).stop();
    await cluster.clock.advance(100);
    await stopped;
    expect(await taken).toMatchObject({ code: "unavailable" });
    expect(cluster.storage(0).prepared).toBeNull();
    expect(cluster.failures).toEqual([]);
  });
});

test("I3: a finished snapshot no longer keeps compacted history in memory", async () => {
  const cluster = await singleServer({});
  await fill(cluster, 0, 5);
  await cluster.finish(cluster.node(0).maintenance.takeSnapshot());
  await cluster.finish(
    cluster.node(0).execute({ kind: "compact", revision: 6, request: null, routed: null }),
  );
  await fill(cluster, 0, 1);
  expect(cluster.machines.get(0)?.store.history.length).toBe(2);
});

test("P5: a disk error during a snapshot stops the server", async () => {
  const cluster = await singleServer({ entries: 3 });
  const error = new Error("EIO");
  cluster.storage(0).prepareSnapshot = () => Promise.reject(error);
  await fill(cluster, 0, 3);
  expect(cluster.failures).toEqual([error]);
});

test("P5: the server stops before it deletes the unfinished snapshot, so that no later fsync counts", async () => {
  const cluster = await singleServer({ entries: 3 });
  const error = new Error("EIO");
  const fail = () => Promise.reject(error);
  const writer = {
    includeSegments: fail,
    append: fail,
    finish: fail,
    abandon: () => new Promise<void>(() => {}),
  };
  cluster.storage(0).prepareSnapshot = async () => writer;
  await fill(cluster, 0, 3);
  expect(cluster.failures).toEqual([error]);
});

test("while segments are collected, a checkpoint is taken once a second", async () => {
  const cluster = new NodeCluster(1);
  const machine = requireDefined(cluster.machines.get(0), "it runs");
  await cluster.until(() => cluster.isReady(0));
  Object.defineProperty(machine.store.segments, "garbageCollectedBytes", {
    get: () => cluster.clock.nowMs(),
  });
  await cluster.clock.advance(2500);
  expect(cluster.count("snapshotTaken")).toBe(3);
});

test("a new cluster that cannot elect a leader takes no snapshot of nothing", async () => {
  const cluster = new NodeCluster(2);
  cluster.isolate(0);
  Object.defineProperty(cluster.storage(0), "logBytes", { value: 2 ** 30 });
  await cluster.clock.advance(6000);
  expect([cluster.storage(0).prepared, cluster.count("snapshotTaken"), cluster.failures]).toEqual([
    null,
    0,
    [],
  ]);
});

/** P6: full disks. Server 0 leads at first. */
import { describe, expect, test } from "bun:test";
import { RaftKvError } from "../../../../src/base/errors.ts";
import { DiskSpace } from "../../../../src/engine/node/maintenance/disk-space.ts";
import { fill, NodeCluster, put } from "../node-cluster.ts";
import { VirtualClock } from "../virtual-clock.ts";
import { longTest } from "../../../long-test.ts";

const ELECTION_MS = 400;

function codeOf(error: unknown): string {
  return error instanceof RaftKvError ? error.code : String(error);
}

async function withLeader(size: number): Promise<NodeCluster> {
  const cluster = new NodeCluster(size, { entries: 100, keepEntries: 5 });
  await cluster.clock.advance(ELECTION_MS);
  expect(cluster.node(0).status().role).toBe("leader");
  return cluster;
}

describe("a full disk", () => {
  test("P6: on a single server: nothing is acknowledged, reads continue, and writes continue when there is space", async () => {
    const cluster = await withLeader(1);
    await fill(cluster, 0, 10);
    cluster.storage(0).full = true;
    const waiting = cluster.node(0).execute(put("k1", "later"));
    await cluster.clock.advance(10);
    expect(await waiting).toEqual({ kind: "unknown", why: "the disk is full" });
    expect(await cluster.node(0).execute(put("k2", "never"))).toEqual({ kind: "diskFull" });
    expect(cluster.node(0).status()).toMatchObject({ role: "leader", diskFull: true });
    await cluster.clock.advance(60_000);
    expect(await cluster.finish(cluster.node(0).awaitLinearizableRead())).toEqual({ kind: "ready" });
    expect(cluster.node(0).get("k1")).toBe("k1".padEnd(20, "."));
    cluster.storage(0).full = false;
    await cluster.until(() => !cluster.node(0).status().diskFull, 1100);
    await cluster.until(() => cluster.node(0).get("k1") === "later");
    expect(cluster.node(0).get("k2")).toBe("k2".padEnd(20, "."));
    await fill(cluster, 0, 10);
    expect(["diskFull", "diskHasSpace"].map((kind) => cluster.count(kind as "diskFull"))).toEqual([1, 1]);
    expect(cluster.failures).toEqual([]);
  });

  test("P6: on the leader: it transfers leadership to a follower with space, and catches up later", async () => {
    const cluster = await withLeader(3);
    cluster.storage(0).full = true;
    void cluster.node(0).execute(put("k", "v"));
    await cluster.until(() => [1, 2].some((id) => cluster.isReady(id)));
    const leader = cluster.isReady(1) ? 1 : 2;
    await fill(cluster, leader, 300);
    cluster.storage(0).full = false;
    await cluster.until(() => cluster.node(0).appliedIndex === cluster.node(leader).appliedIndex);
    expect(cluster.failures).toEqual([]);
  });

  test("P6: on a follower: the others continue, and it catches up when it has space", async () => {
    const cluster = await withLeader(3);
    cluster.storage(2).full = true;
    await fill(cluster, 0, 400);
    expect(cluster.node(2).status().diskFull).toBe(true);
    expect(cluster.node(2).get("nothing")).toBeUndefined();
    cluster.storage(2).full = false;
    await cluster.until(() => cluster.node(2).appliedIndex === cluster.node(0).appliedIndex);
    expect(cluster.node(0).status().currentTerm).toBe(1);
  });

  longTest("P6: on all servers: nothing is acknowledged until there is space", async () => {
    const cluster = await withLeader(3);
    for (const id of [0, 1, 2]) cluster.storage(id).full = true;
    const outcome = cluster.node(0).execute(put("k", "v"));
    await cluster.clock.advance(30_000);
    expect((await outcome).kind).toBe("unknown");
    expect(cluster.node(0).get("k")).toBeUndefined();
    for (const id of [0, 1, 2]) cluster.storage(id).full = false;
    const hasSpace = (id: number): boolean => !cluster.node(id).status().diskFull;
    await cluster.until(() => [0, 1, 2].every(hasSpace));
    await cluster.until(() => [0, 1, 2].some((id) => cluster.isReady(id)));
    const leader = [0, 1, 2].find((id) => cluster.isReady(id)) ?? 0;
    await fill(cluster, leader, 10);
  });

  longTest("P6: on a follower that needs a snapshot: the leader retries until there is space", async () => {
    const cluster = await withLeader(3);
    await cluster.loseContact(2);
    await fill(cluster, 0, 300);
    await cluster.until(() => cluster.node(0).status().firstLogIndex > 50);
    cluster.storage(2).fullForSnapshots = true;
    cluster.heal();
    await cluster.clock.advance(20_000);
    expect(cluster.storage(2).receiveCount).toBeLessThan(12);
    expect(cluster.storage(2).received).toBeNull();
    cluster.storage(2).fullForSnapshots = false;
    await cluster.until(() => cluster.node(2).appliedIndex === cluster.node(0).appliedIndex);
    expect(cluster.failures).toEqual([]);
  });

  test("P6: makes a requested snapshot fail at once, unless the last one contains everything", async () => {
    const cluster = await withLeader(1);
    await fill(cluster, 0, 10);
    void cluster.node(0).maintenance.takeSnapshot();
    await cluster.clock.advance(50);
    cluster.storage(0).full = true;
    void cluster.node(0).execute(put("k1", "later"));
    await cluster.clock.advance(10);
    expect(cluster.node(0).status().diskFull).toBe(true);
    const info = await cluster.finish(cluster.node(0).maintenance.takeSnapshot());
    expect(cluster.storage(0).snapshotInfo).toEqual(info);
    cluster.storage(0).full = false;
    await cluster.until(() => !cluster.node(0).status().diskFull, 1100);
    cluster.storage(0).full = true;
    void cluster.node(0).execute(put("k2", "later"));
    await cluster.clock.advance(10);
    const { prepareCount } = cluster.storage(0);
    expect(await cluster.finish(cluster.node(0).maintenance.takeSnapshot().catch(codeOf))).toBe("diskFull");
    expect(cluster.storage(0).prepareCount).toBe(prepareCount);
  });

  test("P6: makes pending requests for a snapshot fail", async () => {
    const cluster = await withLeader(1);
    await fill(cluster, 0, 10);
    cluster.storage(0).snapshotDelayMs = 1000;
    const taken = cluster.node(0).maintenance.takeSnapshot().catch(codeOf);
    await cluster.clock.advance(10);
    cluster.storage(0).full = true;
    void cluster.node(0).execute(put("k1", "later"));
    await cluster.clock.advance(10);
    expect(await taken).toBe("diskFull");
    expect(cluster.failures).toEqual([]);
  });

  test("I3: the number of pending requests for a snapshot is limited", async () => {
    const cluster = await withLeader(1);
    await fill(cluster, 0, 10);
    cluster.storage(0).snapshotDelayMs = 100;
    const asked = Array.from({ length: 100 }, () =>
      cluster
        .node(0)
        .maintenance.takeSnapshot()
        .then(() => "taken", codeOf),
    );
    await cluster.clock.advance(1000);
    const outcomes = await Promise.all(asked);
    expect(outcomes.filter((outcome) => outcome === "taken")).toHaveLength(64);
    expect(outcomes.filter((outcome) => outcome === "overloaded")).toHaveLength(36);
  });

  test("does not prevent a server from stopping", async () => {
    const cluster = await withLeader(1);
    cluster.storage(0).full = true;
    void cluster.node(0).execute(put("k", "v"));
    await cluster.clock.advance(150);
    const stopped = cluster.node(0).stop();
    await cluster.clock.advance(10);
    await stopped;
    expect(cluster.failures).toEqual([]);
  });
});

describe("the pause between attempts to write", () => {
  const error = new RaftKvError("diskFull", "no space left on device");

  /** Returns how long each of `count` waits takes, in milliseconds. */
  async function waits(clock: VirtualClock, space: DiskSpace, count: number): Promise<number[]> {
    const delays: number[] = [];
    for (let i = 0; i < count; i += 1) {
      const beganMs = clock.nowMs();
      const waited = space.waitToRetryWrite(error).then(() => delays.push(clock.nowMs() - beganMs));
      await clock.advance(1000);
      await waited;
    }
    return delays;
  }

  test("doubles from 100 ms to 1 s, and is 100 ms again after a successful write", async () => {
    const clock = new VirtualClock();
    const space = new DiskSpace(clock);
    const changes: boolean[] = [];
    space.watchFullness((full) => changes.push(full));
    expect(await waits(clock, space, 6)).toEqual([100, 200, 400, 800, 1000, 1000]);
    space.recordWriteSuccess();
    expect(await waits(clock, space, 1)).toEqual([100]);
    expect(changes).toEqual([true, false, true]);
  });

  test("is shared by two writes, and a stop ends it for both", async () => {
    const clock = new VirtualClock();
    const space = new DiskSpace(clock);
    const outcomes = Promise.allSettled([space.waitToRetryWrite(error), space.waitToRetryWrite(error)]);
    space.close();
    expect(clock.timerCount).toBe(0);
    expect(await outcomes).toMatchObject([{ reason: error }, { reason: error }]);
  });

  test("ends when the server stops", async () => {
    const space = new DiskSpace(new VirtualClock());
    const waiting = space.waitToRetryWrite(error).catch((reason: unknown) => reason);
    space.close();
    expect(await waiting).toBe(error);
    expect(await space.waitToRetryWrite(error).catch((reason: unknown) => reason)).toBe(error);
  });
});

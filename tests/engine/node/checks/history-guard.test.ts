import { expect, spyOn, test } from "bun:test";
import { DivergedHistoryError } from "../../../../src/engine/storage/recovery/corrupt-mark.ts";
import type { Storage } from "../../../../src/engine/storage/storage.ts";
import { fill, NodeCluster } from "../node-cluster.ts";

interface History {
  readonly terms: number;
  readonly writes: number;
}

async function write(cluster: NodeCluster, { terms, writes }: History, first: number): Promise<void> {
  for (let term = 0; term < terms; term++) {
    for (const id of [0, 1]) cluster.killAndStart(id);
    await cluster.until(() => cluster.isReady(0));
    await cluster.clock.advance(60);
  }
  await fill(cluster, 0, writes, { first });
  await cluster.clock.advance(60);
}

/** Member 2 is cut off, and has the `lost` history. The others were rolled back, and have the `next` one. */
async function forked(lost: History, next: History): Promise<NodeCluster> {
  const cluster = new NodeCluster(3, { entries: 50 });
  await cluster.until(() => cluster.node(2).appliedIndex === 1);
  await write(cluster, { terms: 0, writes: 3 }, 0);
  const copies = [0, 1].map((id) => cluster.storage(id).copy());
  await write(cluster, lost, 1000);
  cluster.isolate(2);
  for (const [id, copy] of copies.entries()) cluster.storages.set(id, copy);
  await write(cluster, next, 2000);
  return cluster;
}

test.each([
  ["the same index and term", { terms: 1, writes: 5 }, { terms: 1, writes: 5 }],
  ["a leader whose log is a prefix", { terms: 1, writes: 5 }, { terms: 1, writes: 0 }],
  ["a leader with a shorter log", { terms: 0, writes: 20 }, { terms: 1, writes: 2 }],
  ["a leader with a snapshot", { terms: 0, writes: 5 }, { terms: 1, writes: 150 }],
  ["a leader of an earlier term", { terms: 3, writes: 70 }, { terms: 1, writes: 5 }],
])("D5: a member with lost writes ends unchanged when it meets %s", async (_, lost, next) => {
  const cluster = await forked(lost, next);
  const { entries, hardState, snapshot } = cluster.storage(2).copy();
  cluster.heal();
  expect((await cluster.finish(cluster.node(2).awaitLinearizableRead())).kind).not.toBe("ready");
  await cluster.until(() => cluster.failures.length > 0);
  expect(cluster.failures).toEqual([new DivergedHistoryError(2)]);
  expect(cluster.storage(2)).toMatchObject({ entries, hardState, snapshot });
  expect(cluster.machines.get(0)?.clusterInfo.alarms).toMatchObject([{ member: "3" }]);
  await fill(cluster, 0, 1);
  cluster.storages.set(2, cluster.storage(1).copy());
  cluster.killAndStart(2);
  await cluster.until(() => cluster.machines.get(0)?.clusterInfo.alarms.length === 0);
});

test("D5: two histories form no majority, and without one no member ends", async () => {
  const cluster = await forked({ terms: 3, writes: 20 }, { terms: 1, writes: 5 });
  const elections = cluster.count("becameLeader");
  cluster.heal();
  cluster.isolate(0);
  await cluster.clock.advance(1000);
  expect(cluster.count("becameLeader")).toBe(elections);
  expect(cluster.node(1).divergenceGuard.recentlySawDivergedLogOf(2)).toBe(true);
  expect(cluster.failures).toEqual([]);
});

test("D5: a member saves within 200 ms that a write was committed, and syncs once a second", async () => {
  const cluster = new NodeCluster(3);
  await cluster.until(() => cluster.isReady(0));
  await cluster.clock.advance(2000);
  const save = spyOn(cluster.storage(2) as Storage, "saveCommitIndex");
  await fill(cluster, 0, 3);
  const { commitIndex } = cluster.node(0).status();
  await cluster.clock.advance(200);
  expect(save.mock.lastCall).toMatchObject([{ index: commitIndex }, false, false]);
  await cluster.clock.advance(3000);
  expect(save.mock.calls.filter((call) => call[2])).toHaveLength(1);
});

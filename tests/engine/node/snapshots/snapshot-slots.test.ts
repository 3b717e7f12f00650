import { expect, test } from "bun:test";
import { isStaggeredSnapshotDue } from "../../../../src/engine/node/snapshots/snapshot-slots.ts";
import { fill, NodeCluster } from "../node-cluster.ts";
import { longTest } from "../../../long-test.ts";

const THRESHOLD = 8000;

/** Returns the indexes of a member's snapshots. The member after the voters is a learner. */
function snapshotsOf(id: number, voters: number, first: number = 0): readonly number[] {
  const configuration = Array.from({ length: voters + 1 }, (_, at) => ({
    id: at,
    address: "",
    voter: at < voters,
  }));
  const indexes = [first];
  for (let appliedIndex = first; indexes.length <= 20; appliedIndex++) {
    const newEntries = appliedIndex - (indexes.at(-1) ?? 0);
    const progress = newEntries / THRESHOLD;
    if (
      progress >= 1 ||
      isStaggeredSnapshotDue(
        { id, configuration },
        { appliedIndex, newEntryCount: newEntries, fractionOfSnapshotThreshold: progress },
      )
    )
      indexes.push(appliedIndex);
  }
  return indexes.slice(1);
}

function smallestGap(indexes: readonly number[]): number {
  const sorted = indexes.toSorted((a, b) => a - b);
  return Math.min(...sorted.slice(1).map((index, at) => index - (sorted[at] ?? 0)));
}

longTest.each([2, 3, 5, 7])(
  "S8: the snapshots of %d voters stay apart, wherever their last ones were",
  (voters) => {
    for (const offset of [0, 1, 333]) {
      const all = Array.from({ length: voters }, (_, id) => snapshotsOf(id, voters, id * offset));
      expect(smallestGap(all.flat())).toBeGreaterThan(THRESHOLD / 32 / voters);
      for (const own of all) expect(smallestGap(own)).toBeGreaterThanOrEqual(7000);
    }
  },
);

test("the only voter and a learner take no snapshot early", () => {
  expect([snapshotsOf(0, 1), snapshotsOf(3, 3)].map(smallestGap)).toEqual([THRESHOLD, THRESHOLD]);
});

longTest("S8: three members take their snapshots at different entries, before the threshold", async () => {
  const cluster = new NodeCluster(3, { entries: 256 });
  const ids = [0, 1, 2];
  const leader = (): number => ids.findIndex((id) => cluster.node(id).status().role === "leader");
  await cluster.until(() => leader() >= 0);
  for (let puts = 0; puts < 253; puts++) {
    await fill(cluster, leader(), 1);
    await cluster.clock.advance(20);
  }
  const indexes = ids.map((id) => cluster.node(id).status().snapshotIndex);
  expect(Math.min(...indexes)).toBeGreaterThanOrEqual(224);
  expect(smallestGap(indexes)).toBeGreaterThanOrEqual(5);
});

/** Returns when each of three members takes its checkpoint, after they have collected segments together. */
async function checkpointTimes(hasDamagedValues: boolean): Promise<readonly number[]> {
  const cluster = new NodeCluster(3);
  const ids = [0, 1, 2];
  await cluster.until(() => ids.every((id) => cluster.node(id).appliedIndex > 0));
  const leader = ids.findIndex((id) => cluster.node(id).status().role === "leader");
  for (const { store } of cluster.machines.values())
    Object.defineProperty(store.segments, "garbageCollectedBytes", { value: 1 });
  for (const storage of cluster.storages.values())
    Object.defineProperty(storage, "hasDamagedValues", { value: hasDamagedValues });
  const takenMs = new Map<number, number>();
  for (const endMs = cluster.clock.nowMs() + 1200; cluster.clock.nowMs() < endMs;) {
    await fill(cluster, leader, 1);
    await cluster.clock.advance(10);
    for (const id of ids)
      if (cluster.count("snapshotTaken", id) > 0) takenMs.getOrInsert(id, cluster.clock.nowMs());
  }
  expect(takenMs.size).toBe(3);
  return [...takenMs.values()];
}

longTest(
  "S8: three members that collect segments together take their checkpoints one after the other",
  async () => {
    expect(smallestGap(await checkpointTimes(false))).toBeGreaterThanOrEqual(200);
  },
);

longTest("S8: a checkpoint that makes repaired values durable waits for no other member", async () => {
  const times = await checkpointTimes(true);
  expect(Math.max(...times) - Math.min(...times)).toBeLessThan(200);
});

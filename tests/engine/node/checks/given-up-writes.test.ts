import { expect, test } from "bun:test";
import { fill, NodeCluster } from "../node-cluster.ts";

const ALL = [0, 1, 2];
const WAIT_MS = 5000;

/** Three members at version 5 that have started from copies. Server 0 leads, and owes a jump. */
async function startFromCopies(): Promise<NodeCluster> {
  const cluster = new NodeCluster(3);
  cluster.upgradeWaitMs = WAIT_MS;
  for (const id of ALL) {
    cluster.versions.set(id, 6);
    cluster.rewound.add(id);
    cluster.killAndStart(id);
  }
  await cluster.until(() => cluster.isReady(0));
  expect(cluster.node(0).isRevisionJumpPostponed).toBe(true);
  return cluster;
}

async function revisionOfNextWrite(cluster: NodeCluster): Promise<number | undefined> {
  await cluster.clock.advance(3000);
  const leader = ALL.findLast((id) => cluster.isReady(id)) ?? NaN;
  expect(cluster.node(leader).clusterVersion).toBe(6);
  await fill(cluster, leader, 1);
  return cluster.machines.get(leader)?.revision;
}

const MOMENTS: Record<string, (cluster: NodeCluster) => boolean> = {
  "has proposed the version": (cluster) => cluster.node(0).status().lastLogIndex > 1,
  "has applied the version": (cluster) => cluster.node(0).clusterVersion === 6,
  "has told all the version": (cluster) => ALL.every((id) => cluster.node(id).clusterVersion === 6),
};

const ELECTIONS: Record<string, (cluster: NodeCluster) => void> = {
  "hands over": (cluster) => void cluster.node(0).transferLeadership(1),
  "is killed": (cluster) => void cluster.killAndStart(0),
  "is killed with all others": (cluster) => ALL.forEach((id) => cluster.killAndStart(id)),
};

for (const [moment, hasCome] of Object.entries(MOMENTS))
  for (const [election, begin] of Object.entries(ELECTIONS))
    test(`V6: the end of the wait lets no revision jump if the leader ${moment}, and ${election}`, async () => {
      const cluster = await startFromCopies();
      await cluster.until(() => hasCome(cluster));
      // The fake storage does not keep the start of the wait.
      cluster.upgradeWaitMs = 0;
      begin(cluster);
      expect(await revisionOfNextWrite(cluster)).toBe(2);
      expect(cluster.node(0).status().currentTerm).toBeGreaterThan(1);
    });

test("V6: finishing the upgrade just before the end of the wait lets the revision jump", async () => {
  const cluster = await startFromCopies();
  await cluster.clock.advance(WAIT_MS - 1000);
  await cluster.finish(cluster.node(0).versions.finishUpgrade(cluster.clock.nowMs() + 500));
  expect(await revisionOfNextWrite(cluster)).toBeGreaterThan(1_000_000);
  expect([...cluster.rewound]).toEqual([]);
});

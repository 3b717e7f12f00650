/** P11: disks that hang. Server 0 leads at first. */
import { expect, test } from "bun:test";
import { fill, ledByServer0, put, type NodeCluster } from "../node-cluster.ts";

/** Puts a key, for which the disks of these servers take eight seconds. */
async function putWithStall(cluster: NodeCluster, ids: readonly number[]): Promise<{ kind: string }> {
  await cluster.clock.advance(50);
  const outcome = { kind: "pending" };
  for (const id of ids) cluster.storage(id).delayMs = 8000;
  void cluster
    .node(0)
    .execute(put("k", "v"))
    .then(({ kind }) => (outcome.kind = kind));
  await cluster.clock.advance(50);
  for (const id of ids) cluster.storage(id).delayMs = 1;
  return outcome;
}

test("P11: a single server reports the stall, ends a write after seven seconds, and recovers", async () => {
  const cluster = await ledByServer0(1);
  const node = cluster.node(0);
  const outcome = await putWithStall(cluster, [0]);
  await cluster.clock.advance(2800);
  expect(node.health.stallCause).toBeNull();
  await cluster.clock.advance(4000);
  expect([node.health.stallCause, node.status().diskFull, outcome.kind]).toEqual(["disk", false, "pending"]);
  expect(await node.execute(put("k", "never"))).toEqual({ kind: "diskStalled" });
  expect(await cluster.finish(node.awaitLinearizableRead())).toEqual({ kind: "ready" });
  await cluster.clock.advance(200);
  expect(outcome.kind).toBe("unknown");
  await cluster.clock.advance(1000);
  expect([node.health.stallCause, node.get("k"), node.health.proposalCounts]).toEqual([
    null,
    "v",
    { pending: 0, failed: 1 },
  ]);
  await fill(cluster, 0, 3);
  expect([cluster.count("diskStalled"), cluster.count("diskResponds")]).toEqual([1, 1]);
});

test.each([0, 2])("P11: the others go on without server %d, which catches up later", async (id) => {
  const cluster = await ledByServer0(3);
  expect(await putWithStall(cluster, [id])).toEqual({ kind: "done" });
  await cluster.clock.advance(3500);
  const leader = [0, 1, 2].find((each) => cluster.isReady(each)) ?? id;
  expect([cluster.node(id).health.stallCause, cluster.node(leader).health.stallCause]).toEqual([
    "disk",
    null,
  ]);
  await fill(cluster, leader, 3);
  await cluster.clock.advance(5000);
  expect([cluster.node(id).health.stallCause, cluster.node(id).health.keyCount]).toEqual([null, 4]);
});

test("P11: a leader whose followers' disks hang ends a write, which still counts against its limits", async () => {
  const cluster = await ledByServer0(3);
  const node = cluster.node(0);
  const outcome = await putWithStall(cluster, [1, 2]);
  await cluster.clock.advance(7000);
  expect([outcome.kind, node.health.stallCause, node.health.proposalCounts.pending]).toEqual([
    "unknown",
    "commit",
    1,
  ]);
  await cluster.clock.advance(1500);
  expect([node.health.stallCause, node.get("k")]).toEqual([null, "v"]);
});

import { expect, test } from "bun:test";
import { fill, NodeCluster, put } from "./node-cluster.ts";

test.each([
  { latencyMs: 2, batches: [1, 2] },
  { latencyMs: 20, batches: [1, 1, 1] },
])("only a near follower gets writes together: $latencyMs ms away", async ({ latencyMs, batches }) => {
  const cluster = new NodeCluster(2, {}, { pipelinesOnlyFullBatches: true });
  await cluster.until(() => cluster.isReady(0));
  cluster.latencyMs = latencyMs;
  await fill(cluster, 0, 1);
  await cluster.clock.advance(1000);
  const requests = cluster.record("appendEntries");
  const writes = [];
  for (const key of ["a", "b", "c"]) {
    writes.push(cluster.node(0).execute(put(key, "v")));
    await cluster.clock.advance(1);
  }
  await cluster.finish(Promise.all(writes));
  expect(requests.map(({ entries }) => entries.length).filter((count) => count > 0)).toEqual([...batches]);
});

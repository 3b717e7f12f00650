/** The TypeScript client with etcd and etcdctl. */
import assert from "node:assert/strict";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { connect } from "../../src/sdk/index.ts";
import { startCluster } from "../../src/sdk/testing/index.ts";
import { EXECUTABLE } from "../harness/deployment.ts";
import { waitFor } from "../harness/waiting.ts";
import { startProxy } from "../sdk/proxy.ts";
import { reportCase, TOOLS } from "./cases.ts";

const timeoutMs = 120_000;

export async function testSdk(): Promise<void> {
  // startCluster runs "EXECUTABLE etcd FLAGS".
  const launcher = join(TOOLS, "run-tool");
  await writeFile(launcher, '#!/bin/sh\nexec "$(dirname "$0")/$@"\n', { mode: 0o755 });
  await using etcd = await startCluster({ executable: launcher });
  await using raftkv = await startCluster({ executable: EXECUTABLE });
  await reportCase("sdk: a write to etcd with an unknown outcome is not repeated", () =>
    loseAnswer(etcd.endpoints.join()),
  );
  for (const [name, { endpoints }] of Object.entries({ etcd, raftkv }))
    await reportCase(`sdk: locks exclude etcdctl lock, at ${name}`, () => contend(endpoints.join()));
}

async function loseAnswer(endpoint: string): Promise<void> {
  using proxy = await startProxy(endpoint);
  await using direct = await connect({ endpoints: endpoint, timeoutMs });
  await using kv = await connect({ endpoints: proxy.address, timeoutMs });
  proxy.isMuted = true;
  await Promise.all([
    assert.rejects(kv.put("once", ""), { code: "unknownOutcome" }),
    waitFor("the write", () => direct.get("once")).then(() => proxy.cut()),
  ]);
  assert.equal((await kv.get("once"))?.version, 1);
}

async function contend(endpoint: string): Promise<void> {
  await using kv = await connect({ endpoints: endpoint, timeoutMs });
  const hasWaiter = async (): Promise<void> => {
    await waitFor("a waiter", async () => (await Array.fromAsync(kv.list({ prefix: "job/" }))).length === 2);
    // Time for a waiter that wrongly goes ahead.
    await Bun.sleep(500);
  };
  const order: string[] = [];
  const first = await kv.lock("job", { ttl: 600 });
  await using etcdctl = Bun.spawn([
    join(TOOLS, "etcdctl"),
    "--endpoints",
    endpoint,
    "lock",
    "--ttl=600",
    "job",
  ]);
  const printed = etcdctl.stdout
    .getReader()
    .read()
    .then(() => order.push("etcdctl holds"));
  await hasWaiter();
  order.push("client releases");
  await first.release();
  await printed;
  const second = kv.withLock("job", () => order.push("client holds"), { ttl: 600, timeoutMs });
  await hasWaiter();
  order.push("etcdctl releases");
  etcdctl.kill("SIGINT");
  await second;
  assert.deepEqual(order, ["client releases", "etcdctl holds", "etcdctl releases", "client holds"]);
}

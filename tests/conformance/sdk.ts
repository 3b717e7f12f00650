/** The TypeScript client with etcd and etcdctl. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { connect } from "../../src/client/sdk/index.ts";
import { TOOLS, realEtcd } from "../harness/programs.ts";
import { waitFor } from "../harness/waiting.ts";
import { Deployment } from "../harness/deployment.ts";
import { startProxy } from "../client/sdk/proxy.ts";
import { reportCase } from "./cases.ts";

const timeoutMs = 120_000;

export async function testSdk(): Promise<void> {
  await using etcd = await Deployment.create({ style: "etcd", program: await realEtcd() });
  await using raftkv = await Deployment.create({ style: "etcd" });
  await Promise.all([etcd.start(0), raftkv.start(0)]);
  await reportCase("sdk: a write to etcd with an unknown outcome is not repeated", () =>
    loseAnswer(etcd.clientAddress(0)),
  );
  for (const [name, cluster] of Object.entries({ etcd, raftkv })) {
    await reportCase(`sdk: one tryLock wins, and a registered key returns, at ${name}`, () =>
      tryAndRegister(cluster.clientAddress(0)),
    );
    await reportCase(`sdk: locks exclude etcdctl lock, at ${name}`, () => contend(cluster.clientAddress(0)));
  }
}

async function tryAndRegister(endpoint: string): Promise<void> {
  await using kv = await connect({ endpoints: endpoint, timeoutMs });
  const tried = await Promise.all(Array.from({ length: 10 }, () => kv.tryLock("try", { ttl: 600 })));
  const queue = await Array.fromAsync(kv.list({ prefix: "try/" }), (entry) => entry.createRevision);
  assert.equal(queue.length, 1);
  assert.deepEqual(
    tried.flatMap((lock) => lock?.fencingToken ?? []),
    queue,
  );
  const registration = await kv.register("instance", "up", { ttl: 600 });
  const body = JSON.stringify({ ID: String((await kv.get("instance"))?.lease) });
  assert((await fetch(`http://${endpoint}/v3/lease/revoke`, { method: "POST", body })).ok);
  await waitFor("the key", () => kv.get("instance"));
  await registration.close();
  assert.equal(await kv.get("instance"), undefined);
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

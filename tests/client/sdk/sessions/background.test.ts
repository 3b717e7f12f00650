/** Background work goes on, or reports its end. */
import { expect, spyOn, test } from "bun:test";
import { newClient } from "../../../../src/client/sdk/client.ts";
import type { Client } from "../../../../src/client/sdk/types.ts";
import { DENIED, LOST_ANSWER, ScriptedServers, WITHOUT_LEADER } from "./scripted-servers.ts";

const ttl = 3;
const WORK: [string, (kv: Client) => Promise<AsyncDisposable>][] = [
  ["lease", (kv) => kv.lease({ ttl })],
  ["lock", (kv) => kv.lock("l", { ttl })],
  ["lock", (kv) => kv.campaign("l", "me", { ttl })],
  ["registration", (kv) => kv.register("k", "", { ttl })],
];

/** The servers restore the mock when they are disposed of. */
function recordWarnings(): readonly string[] {
  const warnings: string[] = [];
  spyOn(process, "emitWarning").mockImplementation((message) => void warnings.push(String(message)));
  return warnings;
}

test.each(WORK)("a %s that ends by itself warns once, with the cause (%#)", async (name, start) => {
  using servers = new ScriptedServers();
  const warnings = recordWarnings();
  await servers.resultOf(start(newClient(servers.connect())));
  servers.a.refuse("Lease", DENIED);
  await servers.pass(3000);
  expect(warnings).toEqual([expect.stringMatching(`^the ${name} .*permission denied`)]);
});

test.each(WORK)("a %s that the program ends does not warn (%#)", async (_, start) => {
  using servers = new ScriptedServers();
  const warnings = recordWarnings();
  const kv = newClient(servers.connect());
  await servers.resultOf(start(kv).then((work) => work[Symbol.asyncDispose]()));
  await servers.resultOf(start(kv));
  await servers.resultOf(kv.close());
  await servers.pass(3000);
  expect(warnings).toEqual([]);
});

test("a lease ends at its first renewal after a restore", async () => {
  using servers = new ScriptedServers();
  recordWarnings();
  const lease = await servers.resultOf(newClient(servers.connect({ addresses: ["a"] })).lease({ ttl }));
  servers.a.clusterId = 2n;
  await servers.pass(600);
  expect(lease.signal.reason).toMatchObject({ code: "leaseExpired", cause: { code: "clusterChanged" } });
});

test.each([
  ["moves to a cluster that has replaced a member", true, LOST_ANSWER, 7000, true],
  ["stays if its cluster returns after a restart", true, LOST_ANSWER, 3000, false],
  ["stays while a member waits for a leader", true, WITHOUT_LEADER, 20_000, false],
  ["stays out of a cluster at an address that never was a member's", false, LOST_ANSWER, 7000, false],
])("a registration %s", async (_, wasMember, refusal, outageMs, moves) => {
  for (const isEtcd of [false, true]) {
    using servers = new ScriptedServers();
    recordWarnings();
    if (isEtcd) for (const server of [servers.a, servers.b]) server.identity = null;
    const connection = servers.connect({ timeoutMs: 1000 });
    const registration = await servers.resultOf(newClient(connection).register("k", "", { ttl }));
    if (!wasMember && isEtcd) servers.b.clusterId = 2n;
    else if (!wasMember) servers.b.refuse("", LOST_ANSWER, 1);
    await servers.resultOf(connection.requireOneCluster());
    servers.b.clusterId = 2n;
    servers.a.refuse("", refusal);
    await servers.pass(outageMs);
    servers.a.before = () => {};
    await servers.pass(5000);
    expect([registration.isRegistered, servers.callsOf("b Txn").length > 0]).toEqual([true, moves]);
  }
});

test("a registration and a mirror leave a stranger when their own cluster returns", async () => {
  using servers = new ScriptedServers();
  recordWarnings();
  const connection = servers.connect({ timeoutMs: 1000 });
  const kv = newClient(connection);
  const registration = await servers.resultOf(kv.register("k", "", { ttl }));
  const mirror = await servers.resultOf(kv.mirror({ prefix: "k" }));
  await servers.resultOf(connection.requireOneCluster());
  servers.b.clusterId = 2n;
  servers.a.refuse("", LOST_ANSWER);
  await servers.pass(10_000);
  expect(servers.callsOf("b Txn")).not.toEqual([]);
  servers.a.before = () => {};
  await servers.pass(15_000);
  expect([registration.isRegistered, mirror.isInTouch, servers.b.connections]).toEqual([true, true, 0]);
});

test("a registration and a mirror start over if the revision falls under the same cluster id, as with etcd", async () => {
  using servers = new ScriptedServers();
  recordWarnings();
  const { store } = servers;
  const connection = servers.connect();
  const kv = newClient(connection);
  store.revision = 100n;
  const registration = await servers.resultOf(kv.register("k", "me"));
  const mirror = await servers.resultOf(kv.mirror({ prefix: "k" }));
  await servers.pass(10);
  connection.currentEndpoint?.abandon();
  store.revision = 1n;
  store.changes.length = 0;
  store.watchers.clear();
  store.put("k", Buffer.from("predecessor"), 99n);
  await servers.pass(500);
  expect([registration.isRegistered, String(store.keys.get("k")?.value)]).toEqual([true, "me"]);
  expect([mirror.revision, mirror.isInTouch]).toEqual([3, true]);
});

test.each([
  ["another cluster id", 2n],
  ["the same cluster id, as with etcd", 1n],
])(
  "C11: a mirror keeps its entries if a new cluster answers with %s, also when that one has grown",
  async (_, clusterId) => {
    using servers = new ScriptedServers();
    const warnings = recordWarnings();
    const { store } = servers;
    const connection = servers.connect({ addresses: ["a"] });
    store.revision = 5n;
    store.put("k", Buffer.from("precious"));
    const mirror = await servers.resultOf(newClient(connection).mirror({ prefix: "k" }));
    await servers.pass(10);

    connection.currentEndpoint?.abandon();
    servers.a.clusterId = clusterId;
    store.revision = 1n;
    store.changes.length = 0;
    store.keys.clear();
    store.watchers.clear();
    await servers.pass(3000);
    for (let count = 0; count < 10; count++) store.put("k", Buffer.from("new"));
    await servers.pass(3000);
    expect([mirror.get("k"), mirror.error?.code, mirror.isInTouch]).toEqual([
      "precious",
      "clusterChanged",
      false,
    ]);
    expect(warnings).toEqual([expect.stringContaining("stays at revision 6")]);
  },
);

test("C11: a mirror that has refused a new cluster returns to its own, even if that has deleted its keys", async () => {
  using servers = new ScriptedServers();
  recordWarnings();
  const { store } = servers;
  const connection = servers.connect({ addresses: ["a"] });
  store.put("k");
  const mirror = await servers.resultOf(newClient(connection).mirror({ prefix: "k" }));
  await servers.pass(10);

  connection.currentEndpoint?.abandon();
  servers.a.clusterId = 2n;
  store.watchers.clear();
  store.delete("k");
  await servers.pass(3000);
  expect([mirror.size, mirror.error?.code]).toEqual([1, "clusterChanged"]);
  servers.a.clusterId = 1n;
  await servers.pass(10_000);
  expect([mirror.size, mirror.error, mirror.isInTouch]).toEqual([0, undefined, true]);
});

import { expect, test } from "bun:test";
import { newClient } from "../../../../src/client/sdk/client.ts";
import { DENIED, ScriptedServers, WITHOUT_LEADER } from "./scripted-servers.ts";

const register = (servers: ScriptedServers, value: string = "") =>
  servers.resultOf(
    newClient(servers.connect({ addresses: ["a"], timeoutMs: 300 })).register("k", value, { ttl: 3 }),
  );

test("a registered key returns after a deletion and after a revocation, until it is closed", async () => {
  using servers = new ScriptedServers();
  const { store } = servers;
  const registration = await register(servers);
  store.delete("k");
  await servers.pass(200);
  expect(store.keys.get("k")?.lease).toBe(1n);
  store.revoke(1n);
  await servers.pass(200);
  expect([store.keys.get("k")?.lease, registration.isRegistered]).toEqual([2n, true]);
  await servers.resultOf(registration.close());
  await servers.pass(3000);
  expect([store.keys.size, store.leases.size, store.watchers.size]).toEqual([0, 0, 0]);
  expect([registration.isRegistered, registration.error]).toEqual([false, undefined]);
});

test("after an outage, the key moves to a new lease without a gap", async () => {
  using servers = new ScriptedServers();
  const registration = await register(servers);
  servers.a.refuse("", WITHOUT_LEADER);
  await servers.pass(5000);
  expect(registration.isRegistered).toBe(false);
  servers.a.before = () => {};
  await servers.pass(3000);
  expect([registration.isRegistered, servers.store.changes.map(({ lease }) => lease)]).toEqual([
    true,
    [1n, 2n],
  ]);
});

test.each([
  ["old", "new"],
  ["new", "old"],
] as const)("a successor takes the key, and when %s closes, %s has it", async (closed, left) => {
  using servers = new ScriptedServers();
  const all = { old: await register(servers, "old"), new: await register(servers, "new") };
  await servers.pass(1000);
  expect([all.old.isRegistered, all.new.isRegistered, servers.store.changes.length]).toEqual([
    false,
    true,
    2,
  ]);
  await servers.resultOf(all[closed].close());
  await servers.pass(100);
  expect([String(servers.store.keys.get("k")?.value), all[left].isRegistered]).toEqual([left, true]);
});

test("a denied put ends a registration with its error, and leaves no lease", async () => {
  using servers = new ScriptedServers();
  const registration = await register(servers);
  servers.a.refuse("Txn", DENIED);
  servers.store.delete("k");
  expect(await servers.codeOf(newClient(servers.connect()).register("k", ""))).toBe("permissionDenied");
  await servers.pass(100);
  expect([registration.error?.code, registration.signal.aborted, servers.store.leases.size]).toEqual([
    "permissionDenied",
    true,
    0,
  ]);
});

test("a registration ends with its client", async () => {
  using servers = new ScriptedServers();
  const kv = newClient(servers.connect());
  const registration = await servers.resultOf(kv.register("k", ""));
  await servers.resultOf(kv.close());
  await servers.pass(10);
  expect([registration.error, servers.store.keys.size, servers.timers.size]).toEqual([undefined, 0, 0]);
});

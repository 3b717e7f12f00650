import { expect, test } from "bun:test";
import { pause } from "../../../../src/base/clock.ts";
import { newClient } from "../../../../src/client/sdk/client.ts";
import { DENIED, ScriptedServers } from "./scripted-servers.ts";

test("a lease is renewed six times in its TTL, and given up after two thirds of it without an answer", async () => {
  using servers = new ScriptedServers();
  const lease = await servers.resultOf(newClient(servers.connect()).lease({ ttl: 6 }));
  await servers.pass(6100);
  expect(servers.callsOf("LeaseKeepAlive")).toHaveLength(6);
  expect(lease).toMatchObject({ remainingMs: expect.closeTo(5900, -1) });
  // The probe of the endpoint, the next renewal, and the end of the trust.
  expect(servers.timers.size).toBe(3);
  servers.a.hang("LeaseKeepAlive");
  await servers.pass(3850);
  expect(lease.signal.aborted).toBe(false);
  await servers.pass(100);
  expect(lease.signal.reason.message).toContain("could not be renewed in time");
});

test("a lease whose first renewal hangs is given up, too", async () => {
  using servers = new ScriptedServers();
  servers.a.hang("LeaseKeepAlive");
  const lease = await servers.resultOf(newClient(servers.connect()).lease({ ttl: 6 }));
  await servers.pass(4010);
  expect(lease.signal.aborted).toBe(true);
});

test("a lease outlasts a refused renewal, but not its revocation by another client", async () => {
  using servers = new ScriptedServers();
  const lease = await servers.resultOf(newClient(servers.connect()).lease({ ttl: 6 }));
  servers.a.refuse("LeaseKeepAlive", DENIED, 1);
  await servers.pass(5000);
  servers.store.revoke(lease.id);
  await servers.pass(1010);
  expect(lease.signal.reason.message).toContain("has expired, or was revoked");
  expect(await servers.codeOf(lease.revoke())).toBe("ok");
});

test("a grant that took a third of its TTL is replaced, and one without an answer is only unavailable", async () => {
  using servers = new ScriptedServers();
  const kv = newClient(servers.connect());
  servers.a.before = (method) =>
    method === "LeaseGrant" && pause(servers.clock, servers.store.leases.size === 0 ? 2100 : 1900);
  expect((await servers.resultOf(kv.lease({ ttl: 6 }), 5000)).id).toBe(2n);
  expect(await servers.codeOf(kv.lease({ timeoutMs: 100 }))).toBe("unavailable");
});

test.each(["revoke", Symbol.asyncDispose] as const)(
  "%p aborts the signal before it asks the cluster",
  async (method) => {
    using servers = new ScriptedServers();
    const kv = newClient(servers.connect());
    const lease = await servers.resultOf(kv.lease());
    const ending = Promise.resolve(lease[method]());
    expect(lease.signal.aborted).toBe(true);
    await servers.resultOf(ending.then(kv.close));
    expect([servers.store.leases.size, servers.callsOf("LeaseRevoke").length]).toEqual([0, 1]);
  },
);

test("a revocation that is denied fails", async () => {
  using servers = new ScriptedServers();
  const lease = await servers.resultOf(newClient(servers.connect()).lease());
  servers.a.refuse("LeaseRevoke", DENIED);
  expect(await servers.codeOf(lease.revoke())).toBe("permissionDenied");
});

test("a client that closes revokes its leases, and gives out no more", async () => {
  using servers = new ScriptedServers();
  const kv = newClient(servers.connect());
  const { id } = await servers.resultOf(kv.lease());
  const outcomes = await servers.resultOf(Promise.allSettled([kv.lease(), kv.close(), kv.lease()]));
  expect(outcomes).toMatchObject([
    { reason: { code: "closed" } },
    { status: "fulfilled" },
    { reason: { code: "closed" } },
  ]);
  expect([servers.store.leases.has(id), servers.callsOf("LeaseGrant").length]).toEqual([false, 2]);
});

test("wrong names and options are refused before anything is sent", async () => {
  using servers = new ScriptedServers();
  const kv = newClient(servers.connect());
  const lease = await servers.resultOf(kv.lease());
  const wrong = { tll: 5 } as never;
  const calls = [
    kv.lease(wrong),
    lease.revoke(wrong),
    kv.lock("l", wrong),
    kv.leader("l", wrong),
    kv.lock(""),
    kv.leader(wrong),
  ];
  expect(await servers.resultOf(Promise.allSettled(calls))).toMatchObject(
    calls.map(() => ({ reason: { code: "invalidArgument" } })),
  );
  expect(servers.calls).toHaveLength(2);
});

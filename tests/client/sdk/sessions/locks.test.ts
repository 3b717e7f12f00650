import { expect, test } from "bun:test";
import { pause } from "../../../../src/base/clock.ts";
import { newClient } from "../../../../src/client/sdk/client.ts";
import { NO_LEASE } from "./model-store.ts";
import { DENIED, LOST_ANSWER, ScriptedServers, WITHOUT_LEADER } from "./scripted-servers.ts";

test("contenders get a lock in turn, and neither poll nor leave a watch behind", async () => {
  using servers = new ScriptedServers();
  const kv = newClient(servers.connect());
  const first = await servers.resultOf(kv.lock("l"));
  const [second, third] = [kv.lock("l"), kv.lock("l")];
  expect([await servers.codeOf(second), servers.callsOf("Txn").length]).toEqual(["pending", 3]);
  await servers.resultOf(first.release());
  expect([first.signal.reason.code, await servers.codeOf(third)]).toEqual(["lockLost", "pending"]);
  await servers.resultOf(second.then((lock) => lock.release()));
  expect((await servers.resultOf(third)).guard).toEqual({ key: "l/3", fencingToken: 4 });
  expect(await servers.codeOf(kv.lock("l", { timeoutMs: 300 }))).toBe("conflict");
  await servers.pass(10);
  expect([[...servers.store.keys.keys()], servers.store.watchers.size]).toEqual([["l/3"], 1]);
});

test("a waiter that loses its lease queues again, also across an outage, until it is aborted", async () => {
  using servers = new ScriptedServers();
  const kv = newClient(servers.connect({ addresses: ["a"], timeoutMs: 200 }));
  const abort = new AbortController();
  servers.store.put("l/ff", undefined, 0xffn);
  const waiting = kv.lock("l", { ttl: 6, signal: abort.signal });
  await servers.pass(100);
  servers.store.revoke(1n);
  servers.a.refuse("LeaseGrant", WITHOUT_LEADER, 10);
  expect([await servers.codeOf(waiting, 3000), [...servers.store.keys.keys()]]).toEqual([
    "pending",
    ["l/ff", "l/2"],
  ]);
  abort.abort();
  expect([await servers.codeOf(waiting, 10), servers.store.leases.size]).toEqual(["aborted", 0]);
});

test.each([
  ["LeaseGrant", WITHOUT_LEADER, "unavailable", 0],
  ["Put", DENIED, "permissionDenied", 1],
  ["Put", NO_LEASE, "unavailable", 4],
])("a lock whose %s meets %j fails with %s after %d puts", async (method, refusal, code, puts) => {
  using servers = new ScriptedServers();
  const kv = newClient(servers.connect({ addresses: ["a"], timeoutMs: 100 }));
  servers.a.refuse(method, refusal);
  expect([
    await servers.codeOf(kv.lock("l", { timeoutMs: 380 }), puts === 0 ? 150 : 350),
    servers.callsOf("Put").length,
  ]).toEqual([code, puts]);
});

test("a holder keeps a lock whose key is changed, and loses one whose key is deleted", async () => {
  using servers = new ScriptedServers();
  const lock = await servers.resultOf(newClient(servers.connect()).lock("l"));
  servers.store.put(lock.guard.key);
  await servers.pass(100);
  expect([lock.signal.aborted, servers.callsOf("Txn").length]).toEqual([false, 2]);
  servers.store.delete(lock.guard.key);
  await servers.pass(10);
  expect(lock.signal.reason.code).toBe("lockLost");
});

test("a turn that comes after a long pause of the process is not taken", async () => {
  using servers = new ScriptedServers();
  servers.a.before = (method) =>
    method === "Txn" && servers.store.leases.has(1n) && servers.clock.block(5_000_000);
  expect((await servers.resultOf(newClient(servers.connect()).lock("l", { ttl: 6 }), 6000)).guard.key).toBe(
    "l/2",
  );
});

test.each([
  [3000, "ok"],
  [5000, "lockLost"],
])("withLock releases its lock after work that blocks for %d ms: %s", async (ms, code) => {
  using servers = new ScriptedServers();
  const working = newClient(servers.connect()).withLock("l", async () => servers.clock.block(1000 * ms), {
    ttl: 6,
  });
  expect([await servers.codeOf(working, 6000), servers.store.keys.size]).toEqual([code, 0]);
});

test("an observer is told each leader once, outlasts an outage, and ends with its client", async () => {
  using servers = new ScriptedServers();
  const kv = newClient(servers.connect({ addresses: ["a"], timeoutMs: 100 }));
  const observed = Array.fromAsync(kv.observe("e"));
  await servers.pass(100);
  servers.store.put("e/1", undefined, 1n);
  servers.store.delete("e/1");
  await servers.pass(100);
  expect(servers.callsOf("Range")).toHaveLength(4);
  servers.a.refuse("Range", WITHOUT_LEADER, 6);
  servers.store.put("e/2", Buffer.from("x"), 2n);
  await servers.pass(1000);
  servers.store.delete("e/2");
  await servers.pass(100);
  await kv.close();
  expect(await servers.resultOf(observed)).toStrictEqual([
    undefined,
    { value: "x", fencingToken: 4 },
    undefined,
  ]);
});

test.each([
  [0, WITHOUT_LEADER, "unavailable"],
  [1, DENIED, "permissionDenied"],
])("an observer fails after %d answers for %j", async (answers, refusal, code) => {
  using servers = new ScriptedServers();
  const kv = newClient(servers.connect({ addresses: ["a"], timeoutMs: 100 }));
  const observer = kv.observe("e")[Symbol.asyncIterator]();
  if (answers > 0) await servers.resultOf(observer.next());
  servers.a.refuse("Range", refusal, answers || Infinity);
  expect(await servers.codeOf(observer.next())).toBe(code);
});

test.each([
  ["TimeoutError", false, 3],
  ["AbortError", true, 0],
])(
  "after the caller's %s, a lock's signal has fired: %p, and it is renewed %d times",
  async (name, hasFired, renewals) => {
    using servers = new ScriptedServers();
    const kv = newClient(servers.connect());
    const given = new AbortController();
    const lock = await servers.resultOf(kv.lock("l", { ttl: 6, signal: given.signal }));
    given.abort(new DOMException("", name));
    await servers.pass(3100);
    expect([lock.signal.aborted, servers.callsOf("KeepAlive").length, servers.store.keys.size]).toEqual([
      hasFired,
      renewals,
      1,
    ]);
    await servers.resultOf(kv.close());
    expect(servers.store.keys.size).toBe(0);
  },
);

test("withLock passes an abort on to its work, and holds the lock until that has ended", async () => {
  using servers = new ScriptedServers();
  const kv = newClient(servers.connect());
  const given = new AbortController();
  const working = kv.withLock(
    "l",
    async ({ signal }) => {
      given.abort("stop");
      await pause(servers.clock, 4000);
      return [signal.reason, (await kv.leader("l"))?.value];
    },
    { ttl: 3, value: "me", signal: given.signal },
  );
  expect([await servers.resultOf(working, 4100), servers.store.keys.size]).toEqual([["stop", "me"], 0]);
});

test("of two calls of tryLock one wins, and the other never joins the queue", async () => {
  using servers = new ScriptedServers();
  const kv = newClient(servers.connect());
  const locks = await servers.resultOf(Promise.all([kv.tryLock("l"), kv.tryLock("l")]));
  expect(locks.map((lock) => lock?.guard)).toEqual([{ key: "l/1", fencingToken: 2 }, undefined]);
  expect(await servers.resultOf(kv.tryLock("l"))).toBeUndefined();
  expect([servers.store.changes.length, servers.store.leases.size, servers.callsOf("Grant").length]).toEqual([
    1, 1, 2,
  ]);
});

test("tryLock recognises its own key after a lost answer", async () => {
  using servers = new ScriptedServers();
  servers.a.before = (method) => {
    if (method !== "Txn") return;
    servers.store.put("l/1", Buffer.of(), 1n);
    servers.store.put("other");
    throw LOST_ANSWER;
  };
  const lock = await servers.resultOf(newClient(servers.connect()).tryLock("l"));
  expect(lock?.guard).toEqual({ key: "l/1", fencingToken: 2 });
});

test.each(["Range", "LeaseGrant", "Txn"])("tryLock throws if its %s finds no leader", async (method) => {
  using servers = new ScriptedServers();
  const kv = newClient(servers.connect({ addresses: ["a"], timeoutMs: 200 }));
  servers.a.refuse(method, WITHOUT_LEADER);
  expect([await servers.codeOf(kv.tryLock("l")), servers.store.leases.size]).toEqual(["unavailable", 0]);
});

test("an observer of a quiet election ends at once with return()", async () => {
  using servers = new ScriptedServers();
  const observer = newClient(servers.connect()).observe("e");
  await servers.resultOf(observer.next());
  const next = observer.next();
  await servers.pass(100);
  await servers.resultOf(Promise.all([next, observer.return?.()]));
  await servers.pass(10);
  expect(servers.store.watchers.size).toBe(0);
});

test("leases and locks can be written as JSON", async () => {
  using servers = new ScriptedServers();
  const kv = newClient(servers.connect());
  const text = JSON.stringify(await servers.resultOf(Promise.all([kv.lease(), kv.lock("l")])));
  expect(JSON.parse(text)).toMatchObject([{ id: "1" }, { guard: { key: "l/2" } }]);
});

import { expect, mock, test } from "bun:test";
import { once } from "node:events";
import { pause } from "../../../../src/base/clock.ts";
import { newClient } from "../../../../src/client/sdk/client.ts";
import { ClientResources } from "../../../../src/client/sdk/client-resources.ts";
import type { HeldLock } from "../../../../src/client/sdk/locks.ts";
import { ScriptedServers } from "./scripted-servers.ts";

const forever = () => new Promise<never>(() => {});

test("close keeps and renews the locks of a work until it has ended", async () => {
  using servers = new ScriptedServers();
  const kv = newClient(servers.connect());
  const working = kv.withLock(
    "l",
    async ({ signal, guard }) => {
      const inner = await kv.lock("inner", { ttl: 3 });
      await once(signal, "abort");
      await pause(servers.clock, 4000);
      await kv.put("result", "", { guard });
      await kv.put("result", "", { guard: inner.guard });
      return signal.reason.code;
    },
    { ttl: 3 },
  );
  await servers.pass(100);
  const next = newClient(servers.connect()).lock("l");
  const closing = kv.close();
  expect(await servers.codeOf(Promise.race([next, closing]), 3900)).toBe("pending");
  await servers.resultOf(Promise.all([next, closing]));
  expect([await working, [...servers.store.keys.keys()]]).toEqual(["lockLost", ["l/3", "result"]]);
});

test.each([
  [undefined, 5000],
  ["SIGTERM", 5000],
  [{ timeoutMs: 500 }, 500],
])("close(%j) leaves only the leases of a work that hangs to expire, after %d ms", async (options, ms) => {
  using servers = new ScriptedServers();
  const kv = newClient(servers.connect());
  void kv.withLock("l", () => kv.lock("inner").then(forever));
  await servers.pass(100);
  await servers.resultOf(kv.lock("other"));
  const closing = kv.close(options as never);
  expect([await servers.codeOf(closing, ms - 50), await servers.codeOf(closing)]).toEqual(["pending", "ok"]);
  await servers.pass(10);
  expect([[...servers.store.keys.keys()], servers.timers.size]).toEqual([["l/1", "inner/2"], 0]);
});

test.each([
  [true, "lockLost", 1],
  [false, "ok", 0],
])("a work calls close, and awaits it: %p", async (awaits, code, keys) => {
  using servers = new ScriptedServers();
  const kv = newClient(servers.connect());
  const working = kv.withLock("l", async () => {
    await kv.get("k");
    const closing = kv.close({ timeoutMs: Infinity });
    await (awaits ? closing : kv.put("l/1", ""));
  });
  expect([await servers.codeOf(working, awaits ? 5200 : 100), servers.store.keys.size]).toEqual([code, keys]);
});

test.each([
  [undefined, 4000],
  [{ timeoutMs: 30_000 }, 8000],
])("close(%j) in a handler that a work has installed waits %d ms for that work", async (options, ms) => {
  using servers = new ScriptedServers();
  const kv = newClient(servers.connect());
  const working = kv.withLock("l", async ({ guard }) => {
    void pause(servers.clock, 10).then(() => kv.close(options));
    await pause(servers.clock, ms);
    await kv.put("result", "", { guard });
  });
  expect([await servers.codeOf(working, ms + 100), [...servers.store.keys.keys()]]).toEqual([
    "ok",
    ["result"],
  ]);
});

test("close ends waiters and observers at once, and refuses new locks and leases", async () => {
  using servers = new ScriptedServers();
  const kv = newClient(servers.connect());
  void kv.withLock("l", forever);
  const waiting = kv.lock("l");
  const observed = Array.fromAsync(kv.observe("l"));
  await servers.pass(100);
  void kv.close();
  const calls = [waiting, kv.lease(), kv.tryLock("l"), kv.withLock("m", forever), kv.register("k", "")];
  expect(await servers.resultOf(Promise.allSettled(calls))).toMatchObject(
    calls.map(() => ({ reason: { code: "closed" } })),
  );
  await servers.resultOf(observed);
  expect([...servers.store.leases.keys()]).toEqual([1n]);
});

test("close gives the holder of a plain lock a moment, and then releases it", async () => {
  using servers = new ScriptedServers();
  const kv = newClient(servers.connect());
  const { signal } = await servers.resultOf(kv.lock("l"));
  const closing = kv.close();
  await servers.pass(200);
  expect([signal.aborted, servers.store.keys.size]).toEqual([true, 1]);
  expect([await servers.codeOf(closing, 100), servers.store.keys.size]).toEqual(["ok", 0]);
});

test("close gives that moment also after the program has aborted the lock, until it is released", async () => {
  using servers = new ScriptedServers();
  const kv = newClient(servers.connect());
  const shutdown = new AbortController();
  const lock = await servers.resultOf(kv.lock("l", { signal: shutdown.signal }));
  shutdown.abort();
  const closing = kv.close();
  await servers.pass(100);
  expect(servers.store.keys.size).toBe(1);
  void lock.release();
  expect([await servers.codeOf(closing, 50), servers.store.keys.size]).toEqual(["ok", 0]);
});

test("close lets a write and a release in flight finish, and begins no other write", async () => {
  using servers = new ScriptedServers();
  const kv = newClient(servers.connect());
  const lock = await servers.resultOf(kv.lock("l"));
  servers.a.before = (method) => pause(servers.clock, method === "Put" ? 100 : 200);
  const put = kv.put("k", "");
  void lock.release();
  await servers.pass(10);
  const closing = kv.close();
  await servers.pass(10);
  expect([await servers.codeOf(kv.put("late", "")), await servers.codeOf(put)]).toEqual(["closed", "ok"]);
  await servers.resultOf(closing);
  expect([[...servers.store.keys.keys()], servers.callsOf("Revoke").length]).toEqual([["k"], 1]);
});

test("close with a wrong timeout leaves the client open", async () => {
  using servers = new ScriptedServers();
  const kv = newClient(servers.connect());
  expect(await servers.codeOf(kv.close({ timeoutMs: -1 }))).toBe("invalidArgument");
  expect(await servers.codeOf(kv.lease())).toBe("ok");
});

test("close ends the watch of a work, which then releases its lock", async () => {
  using servers = new ScriptedServers();
  const kv = newClient(servers.connect());
  const working = kv.withLock("l", () => Array.fromAsync(kv.watch({ key: "quiet" })));
  await servers.pass(100);
  await servers.resultOf(Promise.all([kv.close(), working]), 50);
  expect(servers.store.keys.size).toBe(0);
});

test("close lets writes of several steps finish", async () => {
  using servers = new ScriptedServers();
  const kv = newClient(servers.connect());
  servers.a.before = () => pause(servers.clock, 100);
  const writes = Promise.allSettled([
    kv.put("expiring", "", { ttl: 60 }),
    kv.update("count", () => "1"),
    kv.json().update("slow", () => pause(servers.clock, 1000).then(() => 1)),
  ]);
  await servers.resultOf(kv.close(), 2000);
  expect((await servers.resultOf(writes)).filter(({ status }) => status === "rejected")).toEqual([]);
  expect([...servers.store.keys.keys()].toSorted()).toEqual(["count", "expiring", "slow"]);
});

test("close ends an update that hangs at its timeout", async () => {
  using servers = new ScriptedServers();
  const kv = newClient(servers.connect());
  const updating = kv.update("k", forever);
  const closing = kv.close({ timeoutMs: 1000 });
  expect(await servers.codeOf(updating, 900)).toBe("pending");
  expect([await servers.codeOf(updating, 200), await servers.codeOf(closing)]).toEqual(["closed", "ok"]);
});

test("a work does not begin if its lock arrives after close has begun", async () => {
  using servers = new ScriptedServers();
  const holdings = new ClientResources(servers.connect());
  const lock = await servers.resultOf(newClient(servers.connect()).lock("l"));
  const work = mock();
  const closing = holdings.close(Infinity);
  expect(await servers.codeOf(holdings.holdLockDuring(lock as HeldLock, work))).toBe("closed");
  expect(work).not.toHaveBeenCalled();
  await servers.resultOf(closing);
});

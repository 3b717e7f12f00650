import { afterAll, beforeAll, expect, test } from "bun:test";
import { once } from "node:events";
import { z } from "zod";
import { KvError, connect, type Client } from "../../../src/client/sdk/index.ts";
import { startCluster } from "../../../src/client/sdk/testing/index.ts";
import { EXECUTABLE } from "../../harness/programs.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";
import { startProxy } from "./proxy.ts";

const timeoutMs = 120_000;
let cluster: Awaited<ReturnType<typeof startCluster>>;
let kv: Client;

beforeAll(async () => {
  cluster = await startCluster({ members: 1, executable: EXECUTABLE });
  kv = await connect({ endpoints: cluster.endpoints, timeoutMs });
});

afterAll(async () => {
  await kv.close();
  await cluster.stop();
});

const codeOf = (work: Promise<unknown>) =>
  work.then(
    () => "ok",
    ({ code }) => code,
  );
const numbers = (length: number) => Array.from({ length }, (_, at) => at);
const hang = (action: () => unknown) => () => new Promise<string>(action);

test("values are text, bytes or checked JSON", async () => {
  const { revision } = await kv.put("v", "\ufeffé");
  expect(await kv.get("v")).toMatchObject({ value: "\ufeffé", modRevision: revision, version: 1 });
  await kv.put("v", new Uint8Array([255]));
  expect((await kv.bytes.get("v"))?.value).toEqual(new Uint8Array([255]));
  expect(await codeOf(kv.get("v"))).toBe("invalidValue");
  const ports = kv.json(z.object({ port: z.number().int().default(80) }));
  await ports.put("v", {});
  expect(await codeOf(ports.put("v", { port: 0.5 }))).toBe("invalidValue");
  expect((await ports.get("v"))?.value.port).toBe(80);
  expect(await kv.delete("v")).toMatchObject({ deleted: 1 });
  const past = await Array.fromAsync(kv.bytes.history({ key: "v" }));
  expect(past.map(({ type }) => type)).toEqual(["put", "put", "put", "delete"]);
});

test("an update keeps what its function cannot see, and a put replaces it, also at a given revision", async () => {
  const counters = kv.json(z.object({ n: z.number() }));
  const rest = '"amount":1.000000000000000001,"owner":"bob"';
  const stored = async () => (await kv.get("kept"))?.value;
  await kv.put("kept", `{"n":1,${rest}}`);
  await kv.json<{ n: number }>().update("kept", (old) => ({ ...old, n: 2 }));
  const { revision } = await counters.update(["kept", "kept/new"], () => [{ n: 3 }, { n: 0 }]);
  expect(await stored()).toBe(`{"n":3,${rest}}`);

  const compare = [{ key: "kept", modRevision: revision }];
  await counters.transaction({ compare, success: [{ put: "kept", value: { n: 4 } }] });
  expect(await stored()).toBe('{"n":4}');
});

test("mistakes and aborted calls write nothing", async () => {
  const mistakes = [
    kv.put("m", 5 as never),
    kv.put("m", "\ud800"),
    kv.put("m", "", { ttl: 0 }),
    kv.put("m", "", { ttlSeconds: 5 } as never),
    kv.delete({ prefix: undefined } as never),
    kv.transaction({ compare: [{ key: "m" }], success: [{ put: "m", value: "" }] }),
  ];
  expect(new Set(await Promise.all(mistakes.map(codeOf)))).toEqual(new Set(["invalidArgument"]));
  expect(await codeOf(kv.put("m", "", { signal: AbortSignal.abort() }))).toBe("aborted");
  expect(await kv.get("m")).toBeUndefined();
});

test("what would be lost, ignored or compared wrongly is refused", async () => {
  for (const value of [NaN, { limit: Infinity }, new Map([[1, 2]]), [new Set([1])], Promise.resolve(1)])
    expect(await codeOf(kv.json().put("j", value))).toBe("invalidValue");
  expect(await codeOf(kv.json().put("j", [null, new Date(0), { absent: undefined }]))).toBe("ok");
  const mistakes = [
    kv.json().transaction({ compare: [{ key: "j", is: "<", value: 9 }] }),
    kv.transaction(Promise.resolve({ success: [{ delete: "j" }] }) as never),
    kv.put("j", "", AbortSignal.abort() as never),
    kv.leader("j", { revision: 1 } as never),
  ];
  expect(await Promise.all(mistakes.map(codeOf))).toEqual(mistakes.map(() => "invalidArgument"));
});

longTest("a list has one revision, and concurrent updates all count", async () => {
  await kv.transaction({ success: numbers(100).map((at) => ({ put: `l/${at}`, value: "" })) });
  let count = 0;
  for await (const _ of kv.list({ prefix: "l/" })) if (count++ === 0) await kv.delete({ prefix: "l/" });
  expect(count).toBe(100);
  await Promise.all(numbers(10).map(() => kv.json<number>().update("count", (old = 0) => old + 1)));
  expect((await kv.get("count"))?.value).toBe("10");
});

test("C1: a write whose answer is lost is applied once, and gets its first answer", async () => {
  using proxy = await startProxy(cluster.endpoints.join());
  await using client = await connect({ endpoints: proxy.address, timeoutMs });
  proxy.isMuted = true;
  const written = client.put("once", "");
  const { modRevision } = await waitFor("the write", async () => (await kv.get("once")) ?? false);
  proxy.cut();
  expect(await written).toEqual({ revision: modRevision });
  expect((await kv.get("once"))?.version).toBe(1);
});

test("C2: a write that is aborted in flight has an unknown outcome", async () => {
  using proxy = await startProxy(cluster.endpoints.join());
  await using client = await connect({ endpoints: proxy.address, timeoutMs });
  const abort = new AbortController();
  proxy.isMuted = true;
  const code = codeOf(client.put("doubt", "", { signal: abort.signal }));
  await waitFor("the write", async () => (await kv.get("doubt")) ?? false);
  abort.abort();
  expect(await code).toBe("unknownOutcome");
});

test("a watch that is cut while it catches up has every change once", async () => {
  using proxy = await startProxy(cluster.endpoints.join());
  await using client = await connect({ endpoints: proxy.address, timeoutMs });
  const changes = client.watch({ prefix: "w/" });
  const written = await Promise.all(numbers(100).map((at) => client.put(`w/${at}`, "v".repeat(2000))));
  const cuts = new Set(["w/0", "w/70"]);
  proxy.cutsAt = (bytes) => [...cuts].some((key) => bytes.includes(key) && cuts.delete(key));
  const seen = [];
  for await (const { revision } of changes) if (seen.push(revision) === 100) break;
  expect(cuts.size).toBeLessThan(2);
  expect(seen).toEqual(written.map(({ revision }) => revision).toSorted((a, b) => a - b));
});

test("a lock that is taken away aborts its signal, and its guard refuses writes", async () => {
  await using first = await kv.campaign("job", "first", { ttl: 600 });
  const leaders = kv.observe("job");
  const second = kv.campaign("job", "second", { ttl: 600 });
  expect((await leaders.next()).value).toMatchObject({ value: "first" });
  await kv.put("guarded", "1", { guard: first.guard });
  await Promise.all([once(first.signal, "abort"), kv.delete(first.guard.key)]);
  await using next = await second;
  expect(next.fencingToken).toBeGreaterThan(first.fencingToken);
  expect((await leaders.next()).value).toMatchObject({ value: "second" });
  expect(await codeOf(kv.put("guarded", "2", { guard: first.guard }))).toBe("lockLost");
});

test("a lease keeps its 64 bits, and ends with its client", async () => {
  const client = await connect({ endpoints: cluster.endpoints, timeoutMs });
  const lease = await client.lease({ ttl: 600 });
  await client.put("leased", "", { lease });
  await client.update("leased", () => "new");
  expect((await kv.get("leased"))?.lease).toBe(lease.id);
  await client.close();
  expect([await kv.get("leased"), await codeOf(client.get("leased"))]).toEqual([undefined, "closed"]);
});

longTest(
  "a lock is renewed, and a holder that is cut off learns of it before the next one gets it",
  async () => {
    using proxy = await startProxy(cluster.endpoints.join());
    await using client = await connect({ endpoints: proxy.address, timeoutMs });
    const { signal } = await client.lock("cut", { ttl: 4 });
    expect(await codeOf(kv.lock("cut", { timeoutMs: 5000 }))).toBe("conflict");
    expect(signal.aborted).toBe(false);
    proxy[Symbol.dispose]();
    expect(await kv.withLock("cut", () => signal.aborted)).toBe(true);
  },
);

test("what is not a signal is refused before anything is sent", async () => {
  for (const signal of [null, new AbortController()] as never[]) {
    expect(await codeOf(kv.put("signal", "", { signal }))).toBe("invalidArgument");
    expect(await codeOf(kv.watch({ key: "signal", signal }).next())).toBe("invalidArgument");
  }
  expect(await kv.get("signal")).toBeUndefined();
});

test("the error of another call, as the reason of a signal, only aborts", async () => {
  const stop = new AbortController();
  const { signal } = stop;
  const watch = kv.watch({ key: "reason", signal });
  await kv.put("reason", "");
  await watch.next();
  stop.abort(new KvError("unavailable", "of another call"));
  expect(await codeOf(kv.get("reason", { signal }))).toBe("aborted");
  expect((await watch.next()).done).toBe(true);
});

longTest("a revocation without an answer has an unknown outcome", async () => {
  using proxy = await startProxy(String(cluster.endpoints[0]));
  await using client = await connect({ endpoints: [proxy.address], timeoutMs });
  const lease = await client.lease({ ttl: 600 });
  await client.put("revoked", "", { lease });
  proxy.isMuted = true;
  const stop = new AbortController();
  const outcome = codeOf(lease.revoke({ signal: stop.signal }));
  await waitFor("the key is gone", async () => (await kv.get("revoked")) === undefined);
  stop.abort();
  expect(await outcome).toBe("unknownOutcome");
  // This one is never sent.
  expect(await codeOf(lease.revoke({ signal: lease.signal }))).toBe("leaseExpired");
});

longTest("withLock reports a lock that is lost after the caller's signal", async () => {
  const client = await connect({ endpoints: cluster.endpoints, timeoutMs });
  const stop = new AbortController();
  const work = async () => {
    stop.abort();
    await client.close();
  };
  expect(await codeOf(client.withLock("late", work, { signal: stop.signal }))).toBe("lockLost");
});

test("an update whose function hangs ends with its timeout, its signal or its client", async () => {
  await using client = await connect({ endpoints: cluster.endpoints, timeoutMs });
  const stop = new AbortController();
  expect(
    await codeOf(
      client.update(
        "hung",
        hang(() => stop.abort()),
        { signal: stop.signal },
      ),
    ),
  ).toBe("aborted");
  expect(
    await codeOf(
      client.update(
        "hung",
        hang(() => {}),
        { timeoutMs: 50 },
      ),
    ),
  ).toBe("unavailable");
  expect(
    await codeOf(
      client.update(
        "hung",
        hang(() => client.close({ timeoutMs: 50 })),
      ),
    ),
  ).toBe("closed");
});

test("JSON with an integer that would be rounded is not read", async () => {
  await kv.put("big", '{"id":9007199254740993}');
  expect(await codeOf(kv.json().update("big", (old) => old))).toBe("invalidValue");
  const value = ['"9007199254740993', 2 ** 60, 1e300, 0.1 + 0.2];
  await kv.json().put("big", value);
  expect((await kv.json().get("big"))?.value).toEqual(value);
});

test("JSON does not store null for an invalid date or a missing element", async () => {
  for (const value of [{ until: new Date(NaN) }, [undefined], [Number]])
    expect(await codeOf(kv.json().put("j", value))).toBe("invalidValue");
});

test("a revocation with wrong options leaves the lease alive", async () => {
  await using lease = await kv.lease();
  for (const options of [{ guard: { key: "gone", fencingToken: 1 } }, { timeoutMs: -1 }])
    expect(await codeOf(lease.revoke(options as never))).toBe("invalidArgument");
  expect(lease.signal.aborted).toBe(false);
});

test("a history from a compacted revision says so in its code", async () => {
  const body = JSON.stringify(await kv.put("c", ""));
  await fetch(`http://${cluster.endpoints[0]}/v3/kv/compaction`, { method: "POST", body });
  expect(await codeOf(Array.fromAsync(kv.history({ key: "c", fromRevision: 1 })))).toBe("compacted");
});

import { expect, setSystemTime, spyOn, test } from "bun:test";
import { connect, type Schema } from "../../../../src/client/sdk/index.ts";
import { etcdSendsProgressAfterEvents } from "../../../../src/client/sdk/reading/progress.ts";
import { EtcdApi } from "../../../conformance/any-etcd/etcd-api.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { startProxy } from "../proxy.ts";
import { codeOf, numbered, putAll, timeoutMs, withEachServer } from "./servers.ts";

const prefix = "m/";
const muteWarnings = () => spyOn(process, "emitWarning").mockImplementation(() => {});

/** Returns a schema of numbers that awaits `during` for each one. */
function slowly(during: (value: unknown) => unknown): Schema<number, number> {
  const validate = async (value: unknown) => {
    await during(value);
    return { value: Number(value) };
  };
  return { "~standard": { validate } };
}

withEachServer(({ it, long }) => {
  it("a mirror never shows half a transfer, even while it decodes", async ({ kv }) => {
    await putAll(kv, { "m/a": "100", "m/b": "0" });
    const totals = new Set<number>();
    const probe = { look: (): unknown => null };
    await using mirror = await kv.json(slowly(() => probe.look())).mirror({ prefix });
    probe.look = () => totals.add([...mirror.values()].reduce((sum, each) => sum + each));
    const seen: number[] = [];
    mirror.onChange(() => seen.push(mirror.get("m/b") ?? 0));
    const transfer = () => kv.json<number>().update(["m/a", "m/b"], ([a = 0, b = 0]) => [a - 1, b + 1]);
    const written = await Promise.all(Array.from({ length: 15 }, transfer));
    await Promise.all(written.map(({ revision }) => mirror.reach(revision)));
    expect(JSON.stringify(mirror)).toBe('{"m/a":85,"m/b":15}');
    expect([...totals]).toEqual([100]);
    expect(new Set(seen.filter((each) => each > 0)).size).toBe(15);
  });

  it("a mirror reaches a write outside its prefix, but not ahead of its own changes", async ({ kv }) => {
    const gate = Promise.withResolvers<void>();
    await kv.put("m/a", "1");
    await using mirror = await kv.json(slowly((value) => value === 2 && gate.promise)).mirror({ prefix });
    await mirror.reach((await kv.put("outside", "")).revision);
    for (const write of [() => kv.put("m/a", "2"), () => kv.delete("m/a")])
      expect(await codeOf(mirror.reach((await write()).revision, { timeoutMs: 100 }))).toBe("unavailable");
    expect([...mirror]).toEqual([["m/a", 1]]);
    gate.resolve();
    await mirror.reach((await kv.put("outside", "")).revision);
    expect(mirror.size).toBe(0);
  });

  it("a mirror survives compactions while it lists, and while it is cut off", async ({
    kv,
    address,
    compact,
  }) => {
    await kv.update(numbered(prefix, 50), (old) => old.map(() => "1"));
    using proxy = await startProxy(address);
    await using client = await connect({ endpoints: proxy.address, timeoutMs });
    let compacted: Promise<void> | null = null;
    await using mirror = await client.json(slowly(() => (compacted ??= compact()))).mirror({ prefix });
    const sizes = new Set([mirror.size]);
    mirror.onChange(() => sizes.add(mirror.size));
    proxy.cutsAt = () => true;
    await kv.delete("m/000");
    const { revision } = await kv.delete("m/001");
    await compact();
    compacted = null;
    proxy.cutsAt = () => false;
    await mirror.reach(revision);
    expect([...sizes]).toEqual([50, 48]);
    await mirror.reach((await kv.put("m/new", "2")).revision);
    expect(mirror.get("m/new")).toBe(2);
  });

  it("a mirror reports what has changed, also after a reload", async ({ kv, address, compact }) => {
    await putAll(kv, { "m/same": "[1]", "m/changed": "[1]", "m/gone": "[1]" });
    using proxy = await startProxy(address);
    await using client = await connect({ endpoints: proxy.address, timeoutMs });
    await using mirror = await client.withPrefix(prefix).json().mirror({ prefix: "" });
    const reports: unknown[] = [];
    mirror.onChange((changes) => changes.length > 0 && reports.push(changes));
    await mirror.reach((await kv.put("m/changed", "[2]")).revision);
    proxy.cutsAt = () => true;
    await kv.delete("m/gone");
    const { revision } = await putAll(kv, { "m/changed": "[3]", "m/new": "null" });
    await compact();
    proxy.cutsAt = () => false;
    await mirror.reach(revision);
    await mirror.reach((await kv.delete("m/same")).revision);
    expect(reports).toEqual([
      [{ type: "put", key: "changed", value: [2], previous: [1] }],
      [
        { type: "delete", key: "gone", previous: [1] },
        { type: "put", key: "changed", value: [3], previous: [2] },
        { type: "put", key: "new", value: null, previous: undefined },
      ],
      [{ type: "delete", key: "same", previous: [1] }],
    ]);
  });

  it("an invalid value holds a mirror until it is corrected, or is skipped with onInvalid", async ({
    kv,
  }) => {
    using warnings = muteWarnings();
    await putAll(kv, { "m/a": "1", "m/b": "1" });
    const skipped: unknown[] = [];
    await using strict = await kv.json().mirror({ prefix });
    await using lenient = await kv.json().mirror({ prefix, onInvalid: ({ key }) => skipped.push(key) });
    await putAll(kv, { "m/a": "{", "m/b": "2" });
    await lenient.reach((await kv.put("outside", "")).revision);
    expect([[...lenient], skipped, lenient.error]).toEqual([[["m/b", 2]], ["m/a"], undefined]);
    expect(await waitFor("the error", () => strict.error)).toMatchObject({
      code: "invalidValue",
      key: "m/a",
    });
    expect([[...strict.values()], strict.isInTouch]).toEqual([[1, 1], false]);
    expect(await codeOf(kv.json().mirror({ prefix }))).toBe("invalidValue");
    await strict.reach((await kv.put("m/a", "3")).revision);
    expect([[...strict.values()], strict.error]).toEqual([[3, 2], undefined]);
    await waitFor("touch", () => strict.isInTouch);
    expect(warnings).toHaveBeenCalledTimes(1);
  });

  it("a mirror outlasts failing listeners, and tells binary keys apart", async ({ kv }) => {
    using warnings = muteWarnings();
    await using mirror = await kv.mirror({ prefix: "" });
    mirror.onChange(() => JSON.parse("{"));
    mirror.onChange(() => Promise.reject(new Error("mine")));
    for (const key of [Buffer.from([0xfe]), Buffer.from([0xff]), "\ufffd"])
      await mirror.reach((await kv.put(key, "")).revision);
    expect([...mirror.keys()]).toEqual(["\udcfe", "\udcff", "\ufffd"]);
    expect(warnings).toHaveBeenCalled();
  });

  it("a mirror ends with close, its signal or its client, but not with a timeout of its loading", async ({
    kv,
  }) => {
    const aborting = new AbortController();
    const timing = new AbortController();
    const closed = await kv.mirror({ prefix });
    const aborted = await kv.mirror({ prefix, signal: aborting.signal });
    const timed = await kv.mirror({ prefix, signal: timing.signal });
    const all = [closed, aborted, timed];
    const waits = all.map((each) => codeOf(each.reach(1e9)));
    await closed.close();
    aborting.abort();
    timing.abort(new DOMException("", "TimeoutError"));
    await timed.reach((await kv.put("m/a", "")).revision);
    expect(await codeOf(kv.mirror({ prefix, signal: timing.signal }))).toBe("aborted");
    await kv.close();
    expect(await Promise.all(waits)).toEqual(["closed", "aborted", "closed"]);
    expect(all.map(({ size }) => size)).toEqual([0, 0, 1]);
    expect(all.filter(({ isInTouch, error }) => isInTouch || error)).toEqual([]);
  });

  it("a mirror is out of touch right after a suspension, before any timer has run", async ({ kv }) => {
    await using mirror = await kv.mirror({ prefix });
    await waitFor("touch", () => mirror.isInTouch);
    setSystemTime(Date.now() + 5000);
    const { isInTouch } = mirror;
    setSystemTime();
    expect(isInTouch).toBe(false);
  });

  long("a mirror reports a paused member, and its return", async ({ kv, cluster }) => {
    await using mirror = await kv.mirror({ prefix });
    await waitFor("touch", () => mirror.isInTouch);
    const states: boolean[] = [];
    mirror.onChange(() => states.push(mirror.isInTouch));
    await kv.put("outside", "");
    cluster.pause(0);
    await waitFor("the loss", () => states.length > 0).finally(() => cluster.resume(0));
    await waitFor("the return", () => states.length > 1);
    expect([states.slice(0, 2), mirror.error]).toEqual([[false, true], undefined]);
  });

  long(
    "a mirror needs only the right to read its prefix, and reports the loss of it",
    async ({ address }) => {
      using warnings = muteWarnings();
      await using stack = new AsyncDisposableStack();
      const api = stack.adopt(new EtcdApi(address), (each) => each.close());
      const password = "secret";
      for (const name of ["root", "reader"]) {
        await api.call("Auth/UserAdd", { name, password });
        await api.call("Auth/RoleAdd", { name });
        await api.call("Auth/UserGrantRole", { user: name, role: name });
      }
      const range = { key: Buffer.from(prefix), range_end: Buffer.from("m0") };
      await api.call("Auth/RoleGrantPermission", { name: "reader", perm: range });
      await api.call("Auth/AuthEnable");
      const asRoot = async () => ({
        metadata: { token: (await api.call("Auth/Authenticate", { name: "root", password })).token },
      });
      stack.defer(async () => void (await api.call("Auth/AuthDisable", {}, await asRoot())));
      await using root = await connect({ endpoints: address, user: "root", password, timeoutMs });
      await using reader = await connect({ endpoints: address, user: "reader", password, timeoutMs });
      await root.put("m/a", "1");
      const mirror = await reader.mirror({ prefix });
      await mirror.reach((await root.put("outside", "")).revision);
      await api.call("Auth/RoleRevokePermission", { role: "reader", ...range }, await asRoot());
      expect(
        await codeOf(mirror.reach((await waitFor("the error", () => mirror.error && mirror.revision)) + 1)),
      ).toBe("permissionDenied");
      expect([mirror.isInTouch, mirror.get("m/a")]).toEqual([false, "1"]);
      expect(warnings).toHaveBeenCalledTimes(1);
    },
  );
});

test("progress is trusted from etcd 3.5.13 on", () => {
  const versions = ["", "3.4.23", "3.5.9", "3.5.12", "3.5.13", "3.6.0", "4.0.0"];
  expect(versions.filter(etcdSendsProgressAfterEvents)).toEqual(["3.5.13", "3.6.0", "4.0.0"]);
});

import { expect, test } from "bun:test";
import { encodeWrite } from "../../../src/engine/kv/commands/write-codec.ts";
import type { ListArgs } from "../../../src/net/wire/wire.ts";
import {
  administer,
  killLeader,
  leaderFirst,
  SimEtcdApi,
  startFrontend,
  withCluster,
} from "../../frontend/simulated-cluster.ts";
import { longTest } from "../../long-test.ts";

const SAME_IDS = { clientId: 1, requestId: 1 };

async function put(api: SimEtcdApi, key: string, value: string, ids = {}): Promise<void> {
  const request = { key: Buffer.from(key), value: Buffer.from(value), ...ids };
  expect((await api.callNative("FrontEnd", "Put", request)).error).toBe("");
}

async function remove(api: SimEtcdApi, key: string, ids = {}): Promise<string> {
  return (await api.callNative("FrontEnd", "Delete", { key: Buffer.from(key), ...ids })).code;
}

async function list(api: SimEtcdApi, prefix: string, more: Partial<ListArgs> = {}) {
  const reply = await api.callNative("FrontEnd", "List", { prefix: Buffer.from(prefix), ...more });
  return { ...reply, entries: reply.entries.map(({ key, value }) => `${key}=${value}`) };
}

test("C1: a Delete is applied once, and other writes with its ids are separate writes", () =>
  withCluster(async (site) => {
    const [, follower = site.machines[0]] = await leaderFirst(site);
    const [api, member] = [new SimEtcdApi(await startFrontend(site)), new SimEtcdApi(follower)];
    for (const key of ["a", "b", "c"]) await put(api, key, "1", SAME_IDS);
    expect([await remove(api, "a", SAME_IDS), await remove(member, "b", SAME_IDS)]).toEqual(["OK", "OK"]);
    expect((await list(api, "")).entries).toEqual(["c=1"]);

    await put(api, "b", "of another client");
    await killLeader(site);
    expect(await remove(api, "b", SAME_IDS)).toBe("OK");
    expect((await list(api, "b")).entries).toEqual(["b=of another client"]);

    await put(api, "b", "", SAME_IDS);
    expect((await list(api, "b")).entries).toEqual(["b="]);
    await remove(api, "b", SAME_IDS);
    expect([await remove(api, "c"), await remove(api, "missing"), await remove(api, "")]).toEqual([
      "OK",
      "OK",
      "INVALID_ARGUMENT",
    ]);
    expect((await list(member, "")).entries).toEqual([]);
  }));

test("C1: a Delete that a frontend repeats is applied once", () =>
  withCluster(async (site) => {
    const api = new SimEtcdApi((await leaderFirst(site))[0]);
    const ids = { routerId: 7, routerCall: 1, routerPending: 1 };
    await remove(api, "a", ids);
    await put(api, "a", "later");
    expect(await remove(api, "a", ids)).toBe("OK");
    expect((await list(api, "a")).entries).toEqual(["a=later"]);
  }));

test("List pages through a prefix, and refuses bad arguments", () =>
  withCluster(async (site) => {
    const api = new SimEtcdApi(await startFrontend(site));
    for (const key of ["p", "p/ü", "p/b", "p/a", "p/", "p0"]) await put(api, key, "é");
    const first = await list(api, "p/", { limit: 2 });
    expect(first).toMatchObject({ code: "OK", entries: ["p/=é", "p/a=é"], revision: 7 });
    await remove(api, "p/a");
    const rest = { limit: 2, cursor: first.cursor };
    expect(await list(api, "p/", rest)).toMatchObject({ entries: ["p/b=é", "p/ü=é"], cursor: "" });
    expect((await list(api, "p0", { keysOnly: true, consistency: "LOCAL" })).entries).toEqual(["p0="]);
    for (const [name, wrong] of [
      ["cursor", { cursor: first.cursor }],
      ["cursor", { cursor: "q/a!" }],
      ["limit", { limit: -1 }],
      ["prefix", { prefix: Buffer.from([0xff]) }],
    ] as const)
      expect(await list(api, "q/", wrong)).toMatchObject({
        code: "INVALID_ARGUMENT",
        error: expect.stringContaining(name),
      });
  }));

test("all pages of a List show one revision, at any member, or fail once it is compacted", () =>
  withCluster(async (site) => {
    const [, follower = site.machines[0]] = await leaderFirst(site);
    const [api, member] = [new SimEtcdApi(await startFrontend(site)), new SimEtcdApi(follower)];
    for (const key of ["jobs/m", "jobs/n", "jobs/z"]) await put(api, key, "old");
    const { cursor, revision } = await list(api, "jobs/", { limit: 1 });
    await remove(api, "jobs/z");
    for (const key of ["jobs/a", "jobs/n", "jobs/o"]) await put(api, key, "new");
    for (const consistency of ["LINEARIZABLE", "LOCAL"] as const) {
      const second = await list(member, "jobs/", { cursor, limit: 1, consistency });
      const third = await list(api, "jobs/", { cursor: second.cursor, consistency });
      expect([second, third]).toMatchObject([
        { entries: ["jobs/n=old"], revision },
        { entries: ["jobs/z=old"], revision, cursor: "" },
      ]);
    }
    await administer(site, "KV/Compact", [1, revision + 1]);
    for (const [stale, why] of [
      [cursor, "compacted"],
      [`${cursor}000`, "another cluster"],
    ] as const)
      expect(await list(api, "jobs/", { cursor: stale })).toMatchObject({
        code: "FAILED_PRECONDITION",
        error: expect.stringContaining(why),
        cursor: "",
      });
  }));

test("List names a key or value that is not UTF-8, and can continue after it", () =>
  withCluster(async (site) => {
    const api = new SimEtcdApi(await startFrontend(site));
    for (const key of ["a", "d"]) await put(api, key, "text");
    await administer(site, "KV/Put", [1, "b"], [2, "\xff"]);
    await administer(site, "KV/Put", [1, "c\xff"], [2, "text"]);
    const pages: unknown[] = [];
    let cursor = "";
    do {
      const page = await list(api, "", { cursor });
      pages.push(page.code === "OK" ? page.entries : page.error);
      cursor = page.cursor;
    } while (cursor !== "");
    expect(pages).toEqual([
      ["a=text"],
      expect.stringMatching(/^the value of the key "?b"? is not UTF-8/),
      expect.stringMatching(/^the key "?c.+ is not UTF-8/),
      ["d=text"],
    ]);
    expect((await list(api, "b", { keysOnly: true })).entries).toEqual(["b="]);
  }));

test("Delete and List need the rights for their keys", () =>
  withCluster(async (site) => {
    await administer(site, "Auth/UserAdd", [1, "alice"], [2, "password"]);
    await administer(site, "Auth/RoleAdd", [1, "reader"]);
    await administer(site, "Auth/RoleGrantPermission", [1, "reader"], [2, "\x12\x02a/\x1a\x02a0"]);
    await administer(site, "Auth/UserGrantRole", [1, "alice"], [2, "reader"]);
    await administer(site, "KV/Put", [1, "a/1"], [2, "v"]);
    await site.enableAuthentication();
    const frontend = await startFrontend(site);
    const { token } = await new SimEtcdApi(frontend).call("Auth/Authenticate", {
      name: "alice",
      password: "password",
    });
    const api = new SimEtcdApi(frontend, { token });
    expect(await remove(api, "a/1")).toBe("PERMISSION_DENIED");
    expect((await list(api, "a/")).entries).toEqual(["a/1=v"]);
    for (const consistency of ["LINEARIZABLE", "LOCAL"] as const)
      expect(await list(api, "a", { consistency })).toMatchObject({ code: "PERMISSION_DENIED", entries: [] });
  }));

longTest("a page ends at 1,000 entries or 1 MiB", () =>
  withCluster(async (site) => {
    const api = new SimEtcdApi((await leaderFirst(site))[0]);
    const writes = Array.from({ length: 1001 }, (_, n) => encodeWrite({ key: `small/${n}`, value: "" }));
    await api.callNative("FrontEnd", "PutMany", { writes });
    await put(api, "large/1", "v".repeat(1024 * 1024));
    await put(api, "large/2", "v");
    for (const [prefix, length] of [
      ["small/", 1000],
      ["large/", 1],
    ] as const) {
      const { entries, cursor } = await list(api, prefix, { limit: 5000 });
      const last = await list(api, prefix, { cursor });
      expect([entries.length, last.entries.length, last.cursor]).toEqual([length, 1, ""]);
    }
  }),
);

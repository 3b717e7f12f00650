import { expect, test } from "bun:test";
import { once } from "node:events";
import { Readable } from "node:stream";
import type { FailoverConnection } from "../../../../src/client/core/connection.ts";
import { KvError, connect } from "../../../../src/client/sdk/index.ts";
import { readPage, type PageRequest } from "../../../../src/client/sdk/reading/pages.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { startProxy } from "../proxy.ts";
import { codeOf, numbered, putAll, timeoutMs, withEachServer } from "./servers.ts";

async function take<Item>(items: AsyncIterable<Item>, count: number): Promise<Item[]> {
  const taken: Item[] = [];
  for await (const item of items) if (taken.push(item) === count) break;
  return taken;
}

withEachServer(({ it, isRaftKv }) => {
  it("lists follow prefix, start, order and limit across pages", async ({ kv }) => {
    const all = ["a", "l/", ...numbered("l/", 100), "l0", "z"];
    const { revision } = await kv.update(all, () => all);
    for (const prefix of ["l/", "", "none"])
      for (const start of [undefined, "", "a", "l/", "l/050", "l/0505", "l0", "zz"])
        for (const reverse of [false, true])
          for (const limit of [undefined, 1, 33]) {
            const wanted = (reverse ? all.toReversed() : all)
              .filter((key) => key.startsWith(prefix))
              .filter((key) => start === undefined || (reverse ? key <= start : key >= start));
            const keys = kv.keys({ prefix, start, reverse, limit });
            expect(await Array.fromAsync(keys)).toEqual(wanted.slice(0, limit));
            expect(await keys.revision()).toBe(revision);
          }
    await kv.delete("l/099");
    expect(await Array.fromAsync(kv.list({ prefix: "l/", reverse: true, limit: 1, revision }))).toMatchObject(
      [{ value: "l/099" }],
    );
    expect([await kv.count({ prefix: "l/" }), await kv.count({ prefix: "l/", revision })]).toEqual([
      100, 101,
    ]);
    for (const wrong of [{ limit: 0 }, { reverse: "no" }, { start: 1 }, { onInvalid: "skip" }])
      expect(() => kv.list({ prefix: "", ...wrong } as never)).toThrow(KvError);
  });

  it("a watch marks the end of each revision, and has previous values", async ({ kv, cluster }) => {
    const watch = kv.watch({ prefix: "w/", previous: true });
    await putAll(kv, { "w/a": "1", "w/b": "2", x: "" });
    await kv.put("w/a", "3");
    const { revision } = await kv.delete({ prefix: "w/" });
    expect(
      (await take(watch, 5)).map((each) => [each.previous?.value, each.value, each.isLastOfRevision]),
    ).toEqual([
      [undefined, "1", false],
      [undefined, "2", true],
      ["1", "3", true],
      ["3", undefined, false],
      ["2", undefined, true],
    ]);
    const fromRevision = revision - 1;
    await cluster.call(0, "kv/compaction", { revision: fromRevision, physical: true });
    expect(await codeOf(take(kv.watch({ prefix: "w/", fromRevision, previous: true }), 1))).toBe("compacted");
    expect(await codeOf(take(kv.watch({ prefix: "w/", fromRevision }), 1))).toBe("ok");
  });

  it("a revision in several fragments has one end", async ({ kv }) => {
    for (const key of numbered("f/", 4)) await kv.put(key, "v".repeat(1_000_000));
    const watch = kv.watch({ prefix: "f/", previous: true });
    await kv.delete({ prefix: "f/" });
    expect((await take(watch, 4)).map((each) => each.isLastOfRevision)).toEqual([false, false, false, true]);
  });

  it("onInvalid skips a value, and keeps limits and the end of a revision", async ({ kv }) => {
    const { revision: fromRevision } = await putAll(kv, { "j/a": "{", "j/b": "1", "j/c": "{" });
    const skipped: unknown[] = [];
    const options = { prefix: "j/", onInvalid: ({ key }: KvError) => skipped.push(key) };
    const json = kv.json();
    expect(await codeOf(Array.fromAsync(json.list({ prefix: "j/" })))).toBe("invalidValue");
    expect(await codeOf(json.watch({ prefix: "j/", fromRevision }).next())).toBe("invalidValue");
    expect(await Array.fromAsync(json.list({ ...options, limit: 1 }))).toMatchObject([{ value: 1 }]);
    await json.put("j/a", 2);
    const events = await take(json.watch({ ...options, fromRevision, previous: true }), 2);
    expect(events.map((each) => [each.value, each.previous, each.isLastOfRevision])).toEqual([
      [1, undefined, true],
      [2, undefined, true],
    ]);
    expect(skipped).toEqual(["j/a", "j/a", "j/c"]);
    if (isRaftKv)
      expect(await Array.fromAsync(json.history(options))).toMatchObject([{ value: 1 }, { value: 2 }]);
  });

  it("destroyed streams of a quiet key leave no watcher", async ({ kv, address }) => {
    const hasWatchers = (count: number) => async () =>
      (await (await fetch(`http://${address}/metrics`)).text()).includes(
        `\netcd_debugging_mvcc_watcher_total ${count}\n`,
      );
    const streams = Array.from({ length: 50 }, () => Readable.from(kv.watch({ key: "quiet" })).resume());
    await waitFor("the watchers", hasWatchers(50));
    await Promise.all(streams.map((stream) => once(stream.destroy(), "close")));
    expect(await waitFor("no watcher", hasWatchers(0))).toBe(true);
  });

  it("iterators end while their member is silent", async ({ address }) => {
    using proxy = await startProxy(address);
    await using kv = await connect({ endpoints: proxy.address, timeoutMs: Infinity });
    proxy.isMuted = true;
    const list = kv.list({ prefix: "" });
    const iterators = [kv.watch({ key: "k" }), kv.history({ key: "k" }), list[Symbol.asyncIterator]()];
    const pending = iterators.map((each) => each.next());
    const revision = list.revision();
    for (const each of iterators) await each.return?.();
    expect((await Promise.all(pending)).map(({ done }) => done)).toEqual([true, true, true]);
    expect(await kv.watch({ key: "k" }).throw?.("mine").catch(String)).toBe("mine");
    proxy.cut();
    expect(await revision).toBeGreaterThan(0);
  });

  it("entries with a lease can be written as JSON, cloned and compared", async ({ kv }) => {
    const { id } = await kv.lease({ ttl: 600 });
    const watch = kv.watch({ key: "leased", previous: true });
    for (const value of ["1", "2"]) await kv.put("leased", value, { lease: id });
    const all = [
      await kv.get("leased"),
      ...(await take(watch, 2)),
      ...(await take(kv.list({ prefix: "leased" }), 1)),
      ...(await kv.transaction({ success: [{ get: "leased" }] })).results,
      ...(isRaftKv ? await take(kv.history({ key: "leased" }), 1) : []),
    ];
    expect(JSON.parse(JSON.stringify(all))).toMatchObject(all.map(() => ({ lease: String(id) })));
    expect(structuredClone(all)).toEqual(all);
  });

  it("an update of several keys sees a key that is created meanwhile, and keeps leases", async ({ kv }) => {
    const lease = await kv.lease({ ttl: 600 });
    await kv.put("a", "10", { lease });
    const { revision, values } = await kv.json<number>().update(["a", "b"], async ([a = 0, b]) => {
      if (b === undefined) await kv.put("b", "5");
      return [a - 1, (b ?? 0) + 1];
    });
    expect(values satisfies [number, number]).toEqual([9, 6]);
    expect(await kv.get("a")).toMatchObject({ value: "9", modRevision: revision, lease: lease.id });
    expect(await kv.get("b")).toMatchObject({ value: "6", modRevision: revision });
  });

  it("an update refuses mistakes, and takes as many keys as a transaction", async ({ kv }) => {
    const mistakes = [
      kv.update([], () => []),
      kv.update(["a", Buffer.from("a")], () => ["", ""]),
      kv.update(["a", "b"], () => [""]),
      kv.update(["a", "b"], () => "ab" as never),
      kv.update(["a", "b"], () => ["", undefined as never]),
      kv.update(numbered("u/", 129), (old) => old.map(String)),
    ];
    expect(await Promise.all(mistakes.map(codeOf))).toEqual(mistakes.map(() => "invalidArgument"));
    expect(await kv.count({ prefix: "" })).toBe(0);
    await using lock = await kv.lock("lock", { ttl: 600 });
    for (const count of [128, 127, 64, 63])
      await kv.update(
        numbered("u/", count),
        (old) => old.map((each) => `${each}+`),
        count < 128 ? { guard: lock.guard } : {},
      );
    expect((await kv.get("u/000"))?.version).toBe(4);
  });

  it("an update whose answer is lost does not run again", async ({ kv, address }) => {
    using proxy = await startProxy(address);
    await using client = await connect({ endpoints: proxy.address, timeoutMs });
    for (const count of [64, 128]) {
      const outcome = codeOf(
        client.json<number>().update(numbered(`${count}/`, count), (old) => {
          proxy.isMuted = true;
          return old.map((each = 0) => each + 1);
        }),
      );
      await waitFor("the write", () => kv.get(`${count}/000`));
      proxy.cut();
      expect(await outcome).toBe(isRaftKv && count === 64 ? "ok" : "unknownOutcome");
      expect((await kv.get(`${count}/000`))?.value).toBe("1");
    }
  });
});

test.each([
  ["works is read again, smaller", {}, [32, 1]],
  ["has failed is not read again", null, [32]],
])("a page that times out on a connection that %s", async (_, endpoint, expected) => {
  const limits: number[] = [];
  const connection = {
    currentEndpoint: endpoint,
    newTimeBudget: () => ({ deadline: Infinity }),
    async read(_rpc: unknown, { limit }: PageRequest) {
      limits.push(limit);
      throw new KvError("unavailable", "timed out");
    },
  } as unknown as FailoverConnection;
  expect(await codeOf(readPage(connection, { key: Buffer.from("k"), limit: 32, revision: 0 }, {}))).toBe(
    "unavailable",
  );
  expect(limits).toEqual(expected);
});

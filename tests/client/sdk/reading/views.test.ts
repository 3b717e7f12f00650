import { expect } from "bun:test";
import type { ListOptions } from "../../../../src/client/sdk/index.ts";
import { codeOf, numbered, putAll, withEachServer } from "./servers.ts";

withEachServer(({ it, isRaftKv }) => {
  it("a view adds its prefix to every call, and removes it from every result", async ({ kv }) => {
    await putAll(kv, { "a/b": "outside", "a/b/": "outside", "a/b0": "outside", k: "outside" });
    const view = kv.withPrefix("a/").json<number>().withPrefix("b/");
    expect(() => kv.withPrefix("")).toThrow("must not be empty");
    expect(() => view.withPrefix("")).toThrow("must not be empty");
    const events = view.watch({ prefix: "", previous: true });
    await view.put("k", 1, { ifRevision: 0 });
    await view.update("k", (old = 0) => old + 1);
    expect((await kv.get("a/b/k"))?.value).toBe("2");
    const entry = { key: "k", keyBytes: new Uint8Array([107]), value: 2 };
    const { results } = await view.transaction({
      compare: [{ key: "k", value: 2 }],
      success: [{ get: "k" }],
    });
    const listed = await Array.fromAsync(view.list({ prefix: "" }));
    expect([await view.get("k"), ...results, ...listed]).toMatchObject([entry, entry, entry]);
    expect([await view.count({ prefix: "" }), await view.ttl("k")]).toEqual([1, Infinity]);
    expect(await codeOf(view.put("", 1))).toBe("invalidArgument");
    expect((await view.delete({ prefix: "" })).deleted).toBe(1);
    const seen = [await events.next(), await events.next(), await events.next()].map(({ value }) => value);
    expect(seen).toMatchObject([{ key: "k" }, entry, { type: "delete", key: "k", previous: entry }]);
    if (isRaftKv) {
      const past = await Array.fromAsync(view.history({ key: "k" }));
      expect(past.map(({ key }) => key)).toEqual(["k", "k", "k"]);
    }
    await expect(kv.withPrefix("a/").json().get("b")).rejects.toMatchObject({
      code: "invalidValue",
      key: "b",
    });
    expect(() => kv.withPrefix(undefined as never)).toThrow("a prefix must be");
  });

  it("a list stops before its end, in both directions and across pages", async ({ kv }) => {
    const all = numbered("", 100);
    const view = kv.withPrefix("e/");
    await view.update(all, () => all);
    await putAll(kv, { d: "", f: "" });
    const keys = (options: Partial<ListOptions>) => Array.fromAsync(view.keys({ prefix: "", ...options }));
    expect(await keys({ start: "010", end: "090" })).toEqual(all.slice(10, 90));
    expect(await keys({ start: "090", end: "010", reverse: true })).toEqual(all.slice(11, 91).toReversed());
    expect(await keys({ prefix: "00", end: "z" })).toEqual(all.slice(0, 10));
    for (const empty of [{ end: "" }, { start: "010", end: "010" }, { end: "z", reverse: true }])
      expect(await keys(empty)).toEqual([]);
    expect(await Array.fromAsync(kv.keys({ prefix: "", end: "e" }))).toEqual(["d"]);
    expect(await Array.fromAsync(kv.keys({ prefix: "", end: "\0" }))).toEqual([]);
  });
});

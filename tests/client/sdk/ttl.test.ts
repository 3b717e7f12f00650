/** Conditional puts, TTLs, and updates that delete or change nothing. */
import { expect } from "bun:test";
import { z } from "zod";
import { DELETE } from "../../../src/client/sdk/index.ts";
import { codeOf, withEachServer } from "./reading/servers.ts";

const ttl = 3600;

withEachServer(({ it }) => {
  it("a conditional put with a TTL writes once, and leaves no lease if it does not", async ({
    kv,
    cluster,
  }) => {
    const countLeases = async (): Promise<number> =>
      (await cluster.call(0, "lease/leases")).leases?.length ?? 0;
    const before = await countLeases();
    const results = await Promise.all(
      ["a", "b", "c"].map((value) => kv.put("k", value, { ifRevision: 0, ttl })),
    );
    const [winner, ...others] = results.filter(({ succeeded }) => succeeded);
    expect([(await kv.get("k"))?.modRevision, others]).toEqual([winner?.revision, []]);
    expect(await kv.ttl("k")).toBeWithin(ttl / 2, ttl + 1);
    const guard = { key: "gone", fencingToken: 1 };
    expect(await codeOf(kv.put("other", "", { ifRevision: 0, ttl, guard }))).toBe("lockLost");
    expect(await countLeases()).toBe(before + 1);

    await kv.transaction({
      compare: [{ key: "k", version: 0 }],
      success: [{ put: "unused", value: "", ttl }],
      failure: [{ put: "used", value: "", ttl }],
    });
    expect(await kv.ttl("used")).toBeWithin(ttl / 2, ttl + 1);
    expect(await countLeases()).toBe(before + 2);
    expect((await kv.put("k", "d", { ifRevision: winner?.revision ?? 0 })).succeeded).toBe(true);
    expect([await kv.ttl("k"), await kv.ttl("unused")]).toEqual([Infinity, undefined]);
  });

  it("a conditional delete removes only the version that was read", async ({ kv }) => {
    const stale = (await kv.put("k", "1")).revision;
    const ifRevision = (await kv.put("k", "2")).revision;
    expect(await kv.delete("k", { ifRevision: stale })).toMatchObject({ succeeded: false, deleted: 0 });
    const mistakes = [
      kv.delete("k", { ifRevision: undefined as never }),
      kv.delete("k", { ifRevision: -1 }),
      kv.delete({ prefix: "k" } as never, { ifRevision }),
    ];
    expect(await Promise.all(mistakes.map(codeOf))).toEqual(mistakes.map(() => "invalidArgument"));
    expect(await kv.delete("k", { ifRevision })).toMatchObject({ succeeded: true, deleted: 1 });
    expect(await kv.delete("k", { ifRevision })).toMatchObject({ succeeded: false, deleted: 0 });
  });

  it("a wrong condition or TTL, or a forgotten return, writes nothing", async ({ kv }) => {
    const { revision } = await kv.put("k", "1");
    const mistakes = [
      kv.put("k", "", { ifRevision: undefined as never }),
      kv.put("k", "", { ifRevision: -1 }),
      kv.put("k", DELETE as never),
      kv.update("k", () => "", { ttl: 0.5 }),
      kv.update("k", () => undefined as never),
      kv.update("k", () => null as never),
      kv.transaction({ success: [{ put: "k", value: "", ttl, lease: 1n }] }),
    ];
    expect(await Promise.all(mistakes.map(codeOf))).toEqual(mistakes.map(() => "invalidArgument"));
    expect(await codeOf(kv.json().update("k", () => {}))).toBe("invalidValue");
    expect((await kv.get("k"))?.modRevision).toBe(revision);
    await kv.json().update("k", () => null);
    expect((await kv.get("k"))?.value).toBe("null");
  });

  it("an update gives its TTL only to keys without a lease", async ({ kv }) => {
    const counts = kv.json<number>();
    await counts.put("permanent", 1);
    await counts.update(["new", "permanent"], () => [1, 1], { ttl });
    expect(await kv.ttl("permanent")).toBeWithin(ttl / 2, ttl + 1);
    const lease = (await kv.get("new"))?.lease;
    await counts.update("new", (old = 0) => old + 1, { ttl: 2 * ttl });
    expect(await counts.get("new")).toMatchObject({ value: 2, lease });
    expect(await kv.ttl("new")).toBeWithin(ttl / 2, ttl + 1);
  });

  it("an update deletes a key, and moves hidden fields to another", async ({ kv }) => {
    await kv.put("from", '{"n":1,"owner":"bob"}');
    const jobs = kv.json(z.object({ n: z.number() }));
    const { values } = await jobs.update(["from", "to"], ([job]) => [DELETE, job ?? DELETE]);
    expect(values).toEqual([undefined, { n: 1 }]);
    expect([await kv.get("from"), (await kv.get("to"))?.value]).toEqual([undefined, '{"n":1,"owner":"bob"}']);
    expect((await kv.update("to", async () => DELETE)).value).toBeUndefined();
    expect(await kv.count({ prefix: "" })).toBe(0);
  });

  it("an update that changes nothing writes no revision, but notices another write", async ({ kv }) => {
    await using lock = await kv.lock("lock", { ttl });
    const { revision } = await kv.put("k", '{ "n": 1.0, "owner": "bob" }');
    const results = [
      await kv.update("k", (old = "") => old, { guard: lock.guard }),
      await kv.json().update("k", (old) => old),
      await kv
        .json(z.object({ n: z.number(), m: z.number().default(2) }))
        .update("k", (old) => ({ n: 1, ...old })),
      await kv.update("missing", () => DELETE, { ttl }),
    ];
    expect(results.map((each) => each.revision)).toEqual(results.map(() => revision));
    const { value } = await kv.update("k", async (old = "") => {
      if (old !== "new") await kv.put("k", "new");
      return old;
    });
    expect([value, (await kv.get("k"))?.version]).toEqual(["new", 2]);
  });
});

import { expect, test } from "bun:test";
import { pause } from "../../../../src/base/clock.ts";
import { newClient } from "../../../../src/client/sdk/client.ts";
import { ScriptedServers } from "./scripted-servers.ts";

const increment = (old: unknown): string => String(Number(old ?? 0) + 1);

test("updates of a key take turns across all views", async () => {
  using servers = new ScriptedServers();
  const kv = newClient(servers.connect());
  const updates = [
    kv.update("k", increment),
    kv.json<number>().update("k", (old = 0) => old + 1),
    kv.json<number>().update(["k"], ([old = 0]) => [old + 1]),
    kv.bytes.update(Buffer.from("k"), (old) => increment(Buffer.from(old ?? []))),
  ];
  await servers.resultOf(Promise.all(updates));
  expect([String(servers.store.keys.get("k")?.value), servers.callsOf("Txn").length]).toEqual(["4", 4]);
});

test("an update that gives up its wait does not let the next one overtake", async () => {
  using servers = new ScriptedServers();
  const kv = newClient(servers.connect());
  void kv.update("k", () => pause(servers.clock, 100).then(() => "1"));
  kv.update("k", increment, { timeoutMs: 10 }).catch(() => {});
  expect((await servers.resultOf(kv.update("k", increment))).value).toBe("2");
});

test.each([[{ a: "a" }], [{ a: "b", b: "a" }]])(
  "functions of updates can await updates: %j",
  async (keys) => {
    using servers = new ScriptedServers();
    const kv = newClient(servers.connect());
    const updates = Object.entries(keys).map(([outer, inner]) => {
      let nested: Promise<unknown> | undefined;
      return kv.update(outer, async (old) => {
        await pause(servers.clock, 1);
        await (nested ??= kv.update(inner, increment));
        return increment(old);
      });
    });
    await servers.resultOf(Promise.all(updates));
    expect(String(servers.store.keys.get("a")?.value)).toBe("2");
  },
);

test("slow functions of one view keep their turns", async () => {
  using servers = new ScriptedServers();
  const kv = newClient(servers.connect());
  const slowly = (old: unknown) => pause(servers.clock, 3000).then(() => increment(old));
  await servers.resultOf(Promise.all([1, 2, 3].map(() => kv.update("k", slowly))), 10_000);
  expect(servers.callsOf("Txn").length).toBe(3);
});

test("a function that awaits a later update of another view gives up its turn", async () => {
  using servers = new ScriptedServers();
  const kv = newClient(servers.connect());
  const first = kv.update("k", (old) => second.then(() => increment(old)));
  const second: Promise<unknown> = kv.bytes.update("k", increment);
  expect((await servers.resultOf(first, 6000)).value).toBe("2");
});

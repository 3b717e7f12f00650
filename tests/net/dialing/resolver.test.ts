import { expect, test } from "bun:test";
import { Resolver, type IpsOrErrorMessage } from "../../../src/net/dialing/resolver.ts";
import { VirtualTime } from "../../virtual-time.ts";

function scripted() {
  const time = new VirtualTime();
  const lookups: ((result: IpsOrErrorMessage) => void)[] = [];
  const lookUp = () => new Promise<IpsOrErrorMessage>((resolve) => void lookups.push(resolve));
  return {
    time,
    lookups,
    resolver: new Resolver({ needsNoLookup: (host) => host === "ip", lookUp }, time.clock),
  };
}

test("N1: a name has one lookup in flight, whose result counts for half a second", async () => {
  const { time, lookups, resolver } = scripted();
  const all = Promise.all(["a", "a", "ip"].map((host) => resolver.resolve(host)));
  expect([await time.outcomeOf(all, 5000), lookups.length]).toEqual(["pending", 1]);
  expect(resolver.lookupErrorFor("a")).toBe("the DNS lookup of a gets no answer");
  lookups[0]?.(["1"]);
  expect(await all).toEqual([["1"], ["1"], ["ip"]]);
  expect([await resolver.resolve("a"), lookups.length, resolver.lookupErrorFor("a")]).toEqual([
    ["1"],
    1,
    null,
  ]);
  await time.pass(500);
  const again = resolver.resolve("a");
  lookups[1]?.(["2"]);
  expect(await again).toEqual(["2"]);
  resolver.seedCache("a", "1");
  expect(resolver.cachedAddresses("a")).toEqual(["2"]);
});

test("N1: the last address serves while lookups hang or fail, except for decisions that need a fresh one", async () => {
  const { time, lookups, resolver } = scripted();
  resolver.seedCache("a", "1");
  const fresh = resolver.resolveFresh("a");
  expect(await time.outcomeOf(resolver.resolve("a"), 201)).toEqual(["1"]);
  expect(await time.outcomeOf(resolver.resolve("a"))).toEqual(["1"]);
  lookups[0]?.("the name does not exist");
  expect([await fresh, await resolver.resolve("a")]).toEqual([[], ["1"]]);
  expect(resolver.lookupErrorFor("a")).toBe("the DNS lookup of a fails: the name does not exist");
});

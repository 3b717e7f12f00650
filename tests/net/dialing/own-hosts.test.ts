import { expect, test } from "bun:test";
import { resolveAndListen } from "../../../src/net/dialing/own-hosts.ts";
import { Resolver, type IpsOrErrorMessage } from "../../../src/net/dialing/resolver.ts";
import { VirtualTime } from "../../virtual-time.ts";

const ELSEWHERE = "192.0.2.99";

async function listen(addresses: readonly string[]): Promise<number> {
  if (addresses.join() === "127.0.0.2") return 9001;
  throw new Error(`${addresses.join()} cannot be opened`);
}

test.each<[IpsOrErrorMessage[], number | string, number]>([
  [["no such name", [ELSEWHERE], [ELSEWHERE, "127.0.0.2"]], 9001, 1],
  [[["127.0.0.3"]], "127.0.0.3 cannot be opened", 0],
  [[], "cannot listen on m0: the DNS lookup of m0 fails: no such name", 1],
])(
  "N2: a server whose name has the answers %j ends its start with %p",
  async (answers, outcome, warnings) => {
    const time = new VirtualTime();
    const source = { needsNoLookup: () => false, lookUp: async () => answers.shift() ?? "no such name" };
    const network = { resolver: new Resolver(source, time.clock), clock: time.clock };
    expect(await time.outcomeOf(resolveAndListen(network, ["m0"], time.log, listen), 31_000)).toBe(outcome);
    expect(time.lines).toHaveLength(warnings);
  },
);

/** Implements Network with the operating system's name resolution. */
import { isIP, type LookupFunction } from "node:net";
import type { NameService } from "../grpc/tls/tls-source.ts";
import { systemClock } from "../system-clock.ts";
import type { Network } from "./network.ts";
import { Peers } from "./peer.ts";
import { Resolver } from "./resolver.ts";
import { SystemNameResolver } from "./system-names.ts";

const systemNameResolver = new SystemNameResolver();
const resolver = new Resolver(systemNameResolver, systemClock);

export const OS_NETWORK: Network = {
  clock: systemClock,
  resolver,
  peers: new Peers(systemClock),
};

/** The reverse lookups in flight, by IP address. */
const reverseLookups = new Map<string, Promise<readonly string[]>>();

export const OS_NAME_SERVICE: NameService = {
  lookUp: async (name) => (name === "localhost" ? ["127.0.0.1", "::1"] : resolver.resolve(name)),
  reverseLookUp(address) {
    const found =
      reverseLookups.get(address) ??
      systemNameResolver.reverseLookUp(address).finally(() => reverseLookups.delete(address));
    reverseLookups.set(address, found);
    return found;
  },
};

/** Returns a DNS lookup function for the `lookup` option of `node:net`, backed by RaftKV's resolver. */
export function createNodeJsDnsLookup(): LookupFunction {
  return (host, { all }, done) => {
    const answer = (addresses: readonly string[]): void => {
      const found = addresses.map((address) => ({ address, family: isIP(address) }));
      const [first] = found;
      if (first === undefined)
        done(Object.assign(new Error(resolver.lookupErrorFor(host) ?? host), { code: "ENOTFOUND" }), []);
      else done(null, all === true ? found : first.address, first.family);
    };
    void OS_NAME_SERVICE.lookUp(host).then(answer);
  };
}

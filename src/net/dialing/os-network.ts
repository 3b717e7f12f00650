/** Implements Network with the operating system's sockets and name resolution. */
import { isIP, type LookupFunction } from "node:net";
import { ClientCall } from "../grpc/client/client-call.ts";
import { openPlaintextSocket, openTls } from "../grpc/client/client-socket.ts";
import { SocketConnection } from "../grpc/client/socket-connection.ts";
import { monitorIdleConnection } from "../grpc/client/client-hold.ts";
import type { ByteStream } from "../grpc/tcp-socket.ts";
import type { NameService } from "../grpc/tls/tls-source.ts";
import { systemClock } from "../system-clock.ts";
import type { Network, DialRoute } from "./network.ts";
import { Peers } from "./peer.ts";
import { Resolver } from "./resolver.ts";
import { SystemNameResolver } from "./system-names.ts";

const systemNameResolver = new SystemNameResolver();
const resolver = new Resolver(systemNameResolver, systemClock);

export const OS_NETWORK: Network = {
  clock: systemClock,
  resolver,
  peers: new Peers(systemClock),
  connect: (route, ip, settings, timeoutMs, done) =>
    new SocketConnection(openByteStream(route, ip), route.address, settings, timeoutMs, done),
  connectToDetectPeerExit: (route, ip, onEnd) => monitorIdleConnection(openByteStream(route, ip), onEnd),
  newCall: (handler, options, maxMessageBytes, onTimeout) =>
    new ClientCall(handler, options, maxMessageBytes, onTimeout),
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

function openByteStream({ address, tls, connectionOpenedByPeer }: DialRoute, ip: string): ByteStream {
  return (
    connectionOpenedByPeer ?? (tls === null ? openPlaintextSocket(address, ip) : openTls(address, tls, ip))
  );
}

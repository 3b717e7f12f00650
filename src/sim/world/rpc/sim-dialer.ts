import { NO_CREDENTIALS } from "../../../net/credentials.ts";
import { Dialer } from "../../../net/dialer.ts";
import type { Network } from "../../../net/dialing/network.ts";
import { Peers } from "../../../net/dialing/peer.ts";
import { Resolver } from "../../../net/dialing/resolver.ts";
import type { ClientCall } from "../../../net/grpc/client/client-call.ts";
import type { PeerUrlSelector } from "../../../net/peer-urls.ts";
import type { RpcEndpoint, RpcNetwork } from "./rpc-network.ts";
import { SimCall, SimConnection } from "./sim-connection.ts";

/**
 * A follower keeps an idle connection to its leader, to detect when the leader exits. Opening that connection has this
 * timeout, as in production.
 */
const IDLE_CONNECTION_OPEN_TIMEOUT_MS = 4000;

/** The production dialer, with simulated connections and DNS lookups. */
export class SimDialer extends Dialer {
  constructor(network: RpcNetwork, owner: RpcEndpoint, urls: PeerUrlSelector | null) {
    super(null, urls, NO_CREDENTIALS, createDialerNetwork(network, owner));
  }
}

function createDialerNetwork(network: RpcNetwork, owner: RpcEndpoint): Network {
  const { host, clock } = owner;
  return {
    clock,
    resolver: new Resolver(network.simDns.dnsResolverFor(host, clock), clock),
    peers: new Peers(clock),
    connect: ({ address }, ip, _, timeoutMs, done) =>
      new SimConnection(network, owner, address, ip).open(timeoutMs, done),
    connectToDetectPeerExit({ address }, ip, onEnd) {
      let isHeld = true;
      const connection = new SimConnection(network, owner, address, ip);
      connection.open(IDLE_CONNECTION_OPEN_TIMEOUT_MS, (failure) => {
        if (failure === null) connection.onClose = () => void (isHeld && onEnd("closed"));
        else if (isHeld) onEnd(failure.cause === "refused" ? "refused" : "failed");
      });
      return () => {
        isHeld = false;
        connection.close();
      };
    },
    newCall(handler, options, _, onTimeout) {
      const call = new SimCall(clock, handler, options, () => onTimeout(call)) as unknown as ClientCall;
      return call;
    },
  };
}

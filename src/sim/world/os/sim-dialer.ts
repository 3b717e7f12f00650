import { NO_CREDENTIALS } from "../../../net/credentials.ts";
import { Dialer } from "../../../net/dialer.ts";
import { Peers } from "../../../net/dialing/peer.ts";
import { Resolver } from "../../../net/dialing/resolver.ts";
import type { PeerUrlSelector } from "../../../net/peer-urls.ts";
import type { HostProcess } from "./host-process.ts";

/** The production dialer, with simulated DNS lookups. Only code of `process` may use it. */
export class SimDialer extends Dialer {
  constructor(process: HostProcess, urls: PeerUrlSelector | null = null) {
    const resolver = new Resolver(process.network.simDns.dnsResolverFor(process.host, process), process);
    super(null, urls, NO_CREDENTIALS, { clock: process, resolver, peers: new Peers(process) });
  }
}

/** What a process knows about other processes' addresses, and how it opens a connection to one. */
import type { Clock } from "../../base/clock.ts";
import { openPlaintextSocket, openTls, type ClientTls } from "../grpc/client/client-socket.ts";
import type { ByteStream } from "../grpc/tcp-socket.ts";
import type { Peers } from "./peer.ts";
import type { Resolver } from "./resolver.ts";

/** The address and transport by which to reach a process. */
export interface DialRoute {
  /** "host:port". The certificate of the process must be for this host. */
  readonly address: string;
  /** The client TLS settings, or null for plaintext. */
  readonly tls: ClientTls | null;
  /** A connection that the peer opened so that this process can call the peer. If set, it is used instead of dialing. */
  readonly connectionOpenedByPeer: ByteStream | null;
}

/** os-network.ts has the one for real processes. The simulator gives each process its own. */
export interface Network {
  readonly clock: Clock;
  readonly resolver: Resolver;
  readonly peers: Peers;
}

export function openByteStream({ address, tls, connectionOpenedByPeer }: DialRoute, ip: string): ByteStream {
  return (
    connectionOpenedByPeer ?? (tls === null ? openPlaintextSocket(address, ip) : openTls(address, tls, ip))
  );
}

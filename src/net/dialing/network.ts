/** The interface through which a process connects to other processes. os-network.ts and the simulator implement it. */
import type { Clock } from "../../base/clock.ts";
import type { ClientCall } from "../grpc/client/client-call.ts";
import type { ClientTls } from "../grpc/client/client-socket.ts";
import type { ClientConnection, ConnectCallback } from "../grpc/client/connector.ts";
import type { GrpcConnectionSettings } from "../grpc/client/socket-connection.ts";
import type { IdleConnectionEndReason } from "../grpc/client/client-hold.ts";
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

export interface Network {
  readonly clock: Clock;
  readonly resolver: Resolver;
  readonly peers: Peers;
  connect(
    route: DialRoute,
    ip: string,
    settings: GrpcConnectionSettings,
    timeoutMs: number,
    done: ConnectCallback,
  ): ClientConnection;
  /** Holds an idle connection to detect the peer's exit (`monitorIdleConnection`). Returns a function that closes it. */
  connectToDetectPeerExit(
    route: DialRoute,
    ip: string,
    onEnd: (end: IdleConnectionEndReason) => void,
  ): () => void;
  newCall(...parts: ConstructorParameters<typeof ClientCall>): ClientCall;
}

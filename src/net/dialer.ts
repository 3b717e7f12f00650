import { NO_CREDENTIALS, type Credentials } from "./credentials.ts";
import { GrpcClient, type GrpcClientOptions } from "./grpc/client/client.ts";
import { openPlain, openTls, type ClientTls } from "./grpc/client/client-socket.ts";
import type { ByteStream } from "./grpc/tcp-socket.ts";
import type { PeerUrls } from "./peer-urls.ts";
import { holdConnection, type HoldEnd } from "./grpc/server/client-hold.ts";

/** How a process connects to other processes of RaftKV, and for whom it calls. */
export class Dialer {
  /** null: connections are not encrypted. */
  readonly tls: ClientTls | null;
  /** The URLs of a member decide whether it is called with TLS. null: all processes are called alike. */
  readonly urls: PeerUrls | null;
  readonly credentials: Credentials;

  constructor(
    tls: ClientTls | null,
    urls: PeerUrls | null = null,
    credentials: Credentials = NO_CREDENTIALS,
  ) {
    this.tls = tls;
    this.urls = urls;
    this.credentials = credentials;
  }

  with(credentials: Credentials): Dialer {
    return new Dialer(this.tls, this.urls, credentials);
  }

  open(address: string): ByteStream {
    // A process without TLS learns from the port what it lacks.
    const connect = (to: string, isTls: boolean): ByteStream =>
      isTls && this.tls !== null ? openTls(to, this.tls) : openPlain(to);
    return this.urls?.open(address, connect) ?? connect(address, true);
  }

  /** See `holdConnection`. */
  hold(address: string, onEnd: (end: HoldEnd) => void): () => void {
    return holdConnection(this.open(address), onEnd);
  }

  /** Calls `fail` in the next turn, for a call that has no address. Returns a function that prevents that. */
  failSoon(fail: () => void): () => void {
    const failure = setImmediate(fail);
    return () => clearImmediate(failure);
  }

  /** The calls of this client have no credentials but those that they are given. */
  newClient(address: string, options: GrpcClientOptions): GrpcClient {
    return new GrpcClient(address, { ...options, open: (to) => this.open(to) });
  }
}

/** Without TLS, and without any rights. */
export const PLAIN_DIALER: Dialer = new Dialer(null);

/**
 * A grpc-js channel that destroys its sockets when it closes. grpc-js itself leaves a socket open if it is connecting,
 * is in its TLS handshake, or has unsent data, which keeps the process from exiting. A custom resolver and custom
 * credentials give this class access to the sockets.
 */
import type { Socket } from "node:net";
import { MAX_ROUND_TRIP_MS } from "../../net/grpc/client/round-trips.ts";
import { Duplex } from "node:stream";
import type * as Grpc from "@grpc/grpc-js";
import { describeError } from "../../base/errors.ts";
import { STATUS } from "../../net/grpc/status.ts";

const RESOLVER_SCHEME = "raftkv";
/** The name of the channel option that passes the DNS lookup function to ChannelResolver. */
const DNS_LOOKUP_CHANNEL_OPTION = "raftkv.resolve";

const DEFAULT_CHANNEL_OPTIONS: Grpc.ChannelOptions = {
  // The default flow-control window of 64 KiB allows only 1 MB/s at a round-trip time of 50 ms. The window must not be
  // huge either: on a slow link, a lease renewal can queue behind a whole window of data.
  "grpc-node.flow_control_window": 2 * 1024 * 1024,
  "grpc.max_receive_message_length": -1,
  "grpc.enable_http_proxy": 0,
  // grpc-js must not retry: only `FailoverConnection` knows which calls are safe to repeat.
  "grpc.enable_retries": 0,
  "grpc.enable_channelz": 0,
  // Do not share connections between channels, because a shared connection would stay open after this channel closes.
  "grpc.use_local_subchannel_pool": 1,
};

export interface Channel {
  readonly client: Grpc.Client;
  /** The bytes received so far, including those of incomplete messages. */
  readonly receivedBytes: number;
  /** The longer of the TCP and the TLS handshake, which take a round trip each. 0 until the first has ended. */
  readonly roundTripMs: number;
  /** The first error of a TLS socket. grpc-js passes on only the error's text, so the Error object is saved here. */
  readonly tlsError: Error | null;
  /**
   * A hint to check the TLS settings. It is set if the server accepted the connection but sent nothing, which is how
   * etcd behaves when only one of client and server uses TLS.
   */
  readonly tlsAdvice?: string | undefined;
  /**
   * Prevents grpc-js from reconnecting if the connection breaks, because a new connection could reach a different
   * server at the same address.
   */
  forbidReconnect(): void;
  /** Destroys all sockets, in whatever state they are. */
  close(): void;
}

export interface ChannelSettings {
  /** Resolves to the IP addresses of a host. Rejects if it has none. */
  readonly resolveHostToIps: (host: string) => Promise<readonly string[]>;
  /** Makes the TLS handshake, and rejects if the server's certificate is not accepted. null means plaintext. */
  readonly performTlsHandshake: ((plain: Socket) => Promise<Socket>) | null;
  /**
   * How many times this address has been dialed before. If the host has several IP addresses, this number selects the
   * one to try first.
   */
  readonly timesAddressWasDialed: number;
  readonly options?: Grpc.ChannelOptions;
}

type ResolverResult = Parameters<Grpc.experimental.ResolverListener>[0];

/** Returns the host of "host:port", without the brackets of IPv6. */
export function hostOf(address: string): string {
  return address.replace(/^\[|\]?:\d+$/g, "");
}

export class SocketChannel implements Channel {
  readonly client: Grpc.Client;
  tlsError: Error | null = null;
  roundTripMs = 0;
  readonly #settings: ChannelSettings;
  /** Controllers that cancel the pending TCP connects, one per IP address. */
  readonly #connectAbortControllers: AbortController[] = [];
  /** The sockets that `close` destroys. After a handshake, the TLS socket replaces its TCP socket here. */
  readonly #sockets = new Set<Socket>();
  #handshakeBeganAtMs = 0;
  #mayConnect = true;
  #isClosed = false;

  constructor(grpc: typeof Grpc, address: string, settings: ChannelSettings) {
    this.#settings = settings;
    grpc.experimental.registerResolver(RESOLVER_SCHEME, ChannelResolver);
    const credentials = credentialsFromConnector(grpc, settings.performTlsHandshake !== null, {
      waitForReady: async () => {
        if (!this.#mayConnect) throw new Error("the connection has ended");
      },
      connect: async (plain) => ({
        socket: withAccurateBytesRead(await this.#registerSocketAndHandshake(plain)),
        secure: settings.performTlsHandshake !== null,
      }),
      getCallCredentials: () => grpc.CallCredentials.createEmpty(),
      destroy: (): void => {},
    });
    this.client = new grpc.Client(`${RESOLVER_SCHEME}:${address}`, credentials, {
      ...DEFAULT_CHANNEL_OPTIONS,
      ...settings.options,
      [DNS_LOOKUP_CHANNEL_OPTION]: () =>
        this.#resolve(address).catch((error: unknown) =>
          grpc.experimental.statusOrFromError({ code: STATUS.unavailable, details: describeError(error) }),
        ),
    });
  }

  get receivedBytes(): number {
    return [...this.#sockets].reduce((sum, { bytesRead }) => sum + bytesRead, 0);
  }

  get tlsAdvice(): string | undefined {
    if (this.#sockets.size === 0 || this.receivedBytes > 0) return undefined;
    return `check whether the server ${this.#settings.performTlsHandshake === null ? "needs" : "uses"} TLS`;
  }

  forbidReconnect(): void {
    this.#mayConnect = false;
  }

  close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#mayConnect = false;
    this.client.close();
    // Defer the cleanup, because grpc-js may be about to call `net.connect` with one of these abort signals. Node.js
    // ignores a signal that was aborted before `net.connect` was called.
    setImmediate(() => {
      for (const socket of this.#sockets) socket.destroy();
      for (const each of this.#connectAbortControllers) each.abort();
    });
  }

  async #resolve(address: string): Promise<ResolverResult> {
    const port = Number(address.slice(address.lastIndexOf(":") + 1));
    const ips = await this.#settings.resolveHostToIps(hostOf(address));
    this.#handshakeBeganAtMs = performance.now();
    const endpoints = rotateIps(ips, this.#settings.timesAddressWasDialed).map((host) => {
      const connect = new AbortController();
      this.#connectAbortControllers.push(connect);
      // grpc-js passes this address object to `net.connect`. Adding a signal is the only way to cancel a socket that is
      // still connecting.
      return { addresses: [{ host, port, signal: connect.signal }] };
    });
    return { ok: true, value: endpoints };
  }

  #recordHandshake(): void {
    const tookMs = performance.now() - this.#handshakeBeganAtMs;
    this.#handshakeBeganAtMs += tookMs;
    this.roundTripMs = Math.min(MAX_ROUND_TRIP_MS, Math.max(this.roundTripMs, tookMs));
  }

  async #registerSocketAndHandshake(plain: Socket): Promise<Socket> {
    // Socket errors can be ignored here, because grpc-js gets them through its HTTP/2 session.
    this.#sockets.add(plain.on("error", () => {}));
    this.#recordHandshake();
    if (this.#settings.performTlsHandshake === null) return plain;
    try {
      const socket = await this.#settings.performTlsHandshake(plain);
      this.#recordHandshake();
      this.#sockets.delete(plain);
      this.#sockets.add(socket);
      // In TLS 1.3, the server rejects a client certificate only after the client has finished its handshake. Later
      // socket errors are therefore recorded as TLS errors too.
      return socket.on("error", (error) => (this.tlsError ??= error));
    } catch (error) {
      this.tlsError ??= error as Error;
      throw error;
    }
  }
}

/**
 * Rotates a host's IP addresses by `round`, so that each redial starts with a different one. Otherwise the client could
 * keep reaching a member that has no leader. The addresses are sorted first, because round-robin DNS could undo the
 * rotation.
 */
function rotateIps(ips: readonly string[], round: number): readonly string[] {
  if (round === 0) return ips;
  const sorted = ips.toSorted();
  const first = round % ips.length;
  return [...sorted.slice(first), ...sorted.slice(0, first)];
}

/**
 * Wraps a socket so that its `bytesRead` stays correct. Without the wrapper, Bun's HTTP/2 client reads directly from
 * the native handle, which bypasses the counter.
 */
function withAccurateBytesRead(socket: Socket): Socket {
  if (process.versions["bun"] === undefined || socket.destroyed) return socket;
  const stream = new Duplex({
    // No backpressure is needed: HTTP/2 flow control limits what is buffered.
    read(): void {},
    write(bytes: Buffer, _, done): void {
      socket.write(bytes);
      done();
    },
    final: (done) => void socket.end(done),
    destroy(error, done): void {
      socket.destroy();
      done(error);
    },
  });
  stream.on("error", () => {});
  socket.on("data", (bytes) => stream.push(bytes));
  socket.on("error", (error) => stream.destroy(error));
  socket.on("close", () => stream.destroy());
  // `unref` is forwarded, so that an idle connection does not keep the process alive.
  return Object.assign(stream, { ref: () => socket.ref(), unref: () => socket.unref() }) as Socket;
}

class ChannelResolver implements Grpc.experimental.Resolver {
  readonly #lookUpAddresses: () => Promise<ResolverResult>;
  readonly #listener: Grpc.experimental.ResolverListener;
  #isStarted = false;

  constructor(_: unknown, listener: Grpc.experimental.ResolverListener, options: Grpc.ChannelOptions) {
    this.#lookUpAddresses = options[DNS_LOOKUP_CHANNEL_OPTION];
    this.#listener = listener;
  }

  static getDefaultAuthority({ path }: Grpc.experimental.GrpcUri): string {
    return path;
  }

  /** Resolves the host only once, because each channel makes only one connection. */
  updateResolution(): void {
    if (this.#isStarted) return;
    this.#isStarted = true;
    void this.#lookUpAddresses().then((result) => this.#isStarted && this.#listener(result, {}, null, ""));
  }

  destroy(): void {
    this.#isStarted = false;
  }
}

function credentialsFromConnector(
  grpc: typeof Grpc,
  isSecure: boolean,
  connector: Grpc.experimental.SecureConnector,
): Grpc.ChannelCredentials {
  class Credentials extends grpc.ChannelCredentials {
    _isSecure(): boolean {
      return isSecure;
    }

    _equals(other: Grpc.ChannelCredentials): boolean {
      return other === this;
    }

    _createSecureConnector(): Grpc.experimental.SecureConnector {
      return connector;
    }
  }
  return new Credentials();
}

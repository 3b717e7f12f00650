/**
 * A channel of grpc-js that owns its sockets. When the library closes a channel, it keeps a socket that is connecting, is in its TLS
 * handshake, or has data for a paused peer, and the process cannot exit. So the sockets pass through a resolver and credentials of this file.
 */
import type { Socket } from "node:net";
import { Duplex } from "node:stream";
import type * as Grpc from "@grpc/grpc-js";
import { describeError } from "../base/errors.ts";
import { STATUS } from "../net/grpc/status.ts";

const SCHEME = "raftkv";
/** The option that carries a channel's lookup to its resolver. */
const RESOLVE = "raftkv.resolve";

const OPTIONS: Grpc.ChannelOptions = {
  // The default of 64 KiB allows 1 MB/s at a round trip of 50 ms. On a narrow link, a renewal can wait behind a whole window.
  "grpc-node.flow_control_window": 2 * 1024 * 1024,
  "grpc.max_receive_message_length": -1,
  "grpc.enable_http_proxy": 0,
  // Only Connection knows what may be sent again.
  "grpc.enable_retries": 0,
  "grpc.enable_channelz": 0,
  // A shared connection would outlive its channel.
  "grpc.use_local_subchannel_pool": 1,
};

export interface Channel {
  readonly client: Grpc.Client;
  /** Includes the parts of messages that are still arriving. */
  readonly receivedBytes: number;
  /** The first error of a socket with TLS. The library keeps only a text. */
  readonly tlsError: Error | null;
  /** Absent unless a server has accepted the connection and sent nothing. etcd does so if only one side uses TLS. */
  readonly tlsAdvice?: string | undefined;
  /** Forbids further connections, which could reach another program. */
  pin(): void;
  /** Destroys all sockets, in whatever state they are. */
  close(): void;
}

export interface ChannelSettings {
  /** Resolves to the IP addresses of a host. Rejects if it has none. */
  readonly lookUp: (host: string) => Promise<readonly string[]>;
  /** Makes the TLS handshake, and rejects if the server is refused. null: without TLS. */
  readonly secure: ((plain: Socket) => Promise<Socket>) | null;
  /** See `Dialing.dial`. */
  readonly round: number;
  readonly options?: Grpc.ChannelOptions;
}

type Resolution = Parameters<Grpc.experimental.ResolverListener>[0];

/** Returns the host of "host:port", without the brackets of IPv6. */
export function hostOf(address: string): string {
  return address.replace(/^\[|\]?:\d+$/g, "");
}

export class SocketChannel implements Channel {
  readonly client: Grpc.Client;
  tlsError: Error | null = null;
  readonly #settings: ChannelSettings;
  /** One for each IP address. */
  readonly #connects: AbortController[] = [];
  /** A socket with TLS takes the place of its plain one. */
  readonly #sockets = new Set<Socket>();
  #mayConnect = true;
  #isClosed = false;

  constructor(grpc: typeof Grpc, address: string, settings: ChannelSettings) {
    this.#settings = settings;
    grpc.experimental.registerResolver(SCHEME, ChannelResolver);
    const credentials = credentialsWith(grpc, settings.secure !== null, {
      waitForReady: async () => {
        if (!this.#mayConnect) throw new Error("the connection has ended");
      },
      connect: async (plain) => ({
        socket: counting(await this.#adopt(plain)),
        secure: settings.secure !== null,
      }),
      getCallCredentials: () => grpc.CallCredentials.createEmpty(),
      destroy: (): void => {},
    });
    this.client = new grpc.Client(`${SCHEME}:${address}`, credentials, {
      ...OPTIONS,
      ...settings.options,
      [RESOLVE]: () =>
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
    return `check whether the server ${this.#settings.secure === null ? "needs" : "uses"} TLS`;
  }

  pin(): void {
    this.#mayConnect = false;
  }

  close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#mayConnect = false;
    this.client.close();
    // The library may be about to connect, and Node.js connects in spite of a signal that has fired before.
    setImmediate(() => {
      for (const socket of this.#sockets) socket.destroy();
      for (const each of this.#connects) each.abort();
    });
  }

  async #resolve(address: string): Promise<Resolution> {
    const port = Number(address.slice(address.lastIndexOf(":") + 1));
    const ips = await this.#settings.lookUp(hostOf(address));
    const endpoints = inTurn(ips, this.#settings.round).map((host) => {
      const connect = new AbortController();
      this.#connects.push(connect);
      // The library passes this object to `net.connect`. Only the signal reaches a socket that is still connecting.
      return { addresses: [{ host, port, signal: connect.signal }] };
    });
    return { ok: true, value: endpoints };
  }

  async #adopt(plain: Socket): Promise<Socket> {
    // Errors reach the library through its HTTP/2 session.
    this.#sockets.add(plain.on("error", () => {}));
    if (this.#settings.secure === null) return plain;
    try {
      const socket = await this.#settings.secure(plain);
      this.#sockets.delete(plain);
      this.#sockets.add(socket);
      // In TLS 1.3, a server refuses the client's certificate after the handshake.
      return socket.on("error", (error) => (this.tlsError ??= error));
    } catch (error) {
      this.tlsError ??= error as Error;
      throw error;
    }
  }
}

/** The first IP address of a name may accept connections, and have no leader. Sorting keeps a rotation by DNS from undoing this one. */
function inTurn(ips: readonly string[], round: number): readonly string[] {
  if (round === 0) return ips;
  const sorted = ips.toSorted();
  const first = round % ips.length;
  return [...sorted.slice(first), ...sorted.slice(0, first)];
}

/** Returns a stream through which `bytesRead` of the socket goes on counting. Bun's HTTP/2 would read past it, from the native handle. */
function counting(socket: Socket): Socket {
  if (process.versions["bun"] === undefined || socket.destroyed) return socket;
  const stream = new Duplex({
    // The windows of HTTP/2 limit what is buffered.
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
  // An idle connection does not keep the process alive.
  return Object.assign(stream, { ref: () => socket.ref(), unref: () => socket.unref() }) as Socket;
}

class ChannelResolver implements Grpc.experimental.Resolver {
  readonly #resolve: () => Promise<Resolution>;
  readonly #listener: Grpc.experimental.ResolverListener;
  #isStarted = false;

  constructor(_: unknown, listener: Grpc.experimental.ResolverListener, options: Grpc.ChannelOptions) {
    this.#resolve = options[RESOLVE];
    this.#listener = listener;
  }

  static getDefaultAuthority({ path }: Grpc.experimental.GrpcUri): string {
    return path;
  }

  /** One result suffices, because each channel makes one connection. */
  updateResolution(): void {
    if (this.#isStarted) return;
    this.#isStarted = true;
    void this.#resolve().then((result) => this.#isStarted && this.#listener(result, {}, null, ""));
  }

  destroy(): void {
    this.#isStarted = false;
  }
}

function credentialsWith(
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

/**
 * TCP connections, with only what HTTP/2 uses of a `Duplex`. With `node:net` on the server's side, a call took about 2 µs more
 * of CPU time with 64 callers, and 20 µs more with one.
 */
import type { X509Certificate } from "node:crypto";
import { EventEmitter } from "node:events";
import type { Socket, SocketHandler, TCPSocketListener, TLSOptions } from "bun";
import { connectError } from "./socket-problem.ts";

/** An open connection, such as a TLS socket. It emits "data", "drain", "end", "error" and "close" as a `Duplex` does. */
export interface ByteStream extends EventEmitter {
  readonly destroyed: boolean;
  readonly remoteAddress?: string | undefined;
  readonly remotePort?: number | undefined;
  readonly localAddress?: string | undefined;
  readonly localPort?: number | undefined;
  /** Why no request is served on this connection; null or missing: requests are served. */
  readonly refusal?: string | null;
  /** The certificate of a trusted CA that the client has; null or missing: it has shown none. */
  readonly certificate?: X509Certificate | null;
  /** Whether both ends are in this process (memory-socket.ts). */
  readonly isInternal?: boolean;
  /** Returns false if not all bytes could leave. "drain" follows when they have. */
  write(bytes: Uint8Array): boolean;
  /** As `write`, for the first bytes of a buffer that may be changed afterwards. */
  writeCopy?(bytes: Uint8Array, byteLength: number): boolean;
  /** Stops "data" until `resume`, so that the other side has to wait. */
  pause?(): void;
  resume?(): void;
  /** Closes our side when all bytes have left. The other side can still send. */
  end(): void;
  /** Closes both sides at once. */
  destroy(): void;
}

export class TcpSocket extends EventEmitter implements ByteStream {
  destroyed = false;
  refusal: string | null = null;
  certificate: X509Certificate | null = null;
  /** Whether the first bytes have arrived. On a port with TLS, they tell whether the client uses it. */
  hasBegun = false;
  /** The path of the Unix socket at which the connection came in; null: it did not. */
  localPath: string | null = null;
  /** null: the server has not accepted the connection yet. */
  #socket: Socket<TcpSocket> | null;
  #isMade: boolean;
  /** What the system had no room for, or what was written before there was a connection. */
  #unsent: Uint8Array | null = null;
  #isEnding = false;

  constructor(socket: Socket<TcpSocket> | null) {
    super();
    this.#socket = socket;
    this.#isMade = socket !== null;
  }

  get remoteAddress(): string | undefined {
    // A port on "::" reports IPv4 addresses in this form.
    return this.#socket?.remoteAddress?.replace(/^::ffff:(?=\d+\.)/, "");
  }

  get remotePort(): number | undefined {
    return this.#socket?.remotePort;
  }

  get localAddress(): string | undefined {
    return this.localPath ?? this.#socket?.localAddress;
  }

  get localPort(): number | undefined {
    return this.localPath === null ? this.#socket?.localPort : 0;
  }

  /** Continues with TLS on the same connection. */
  secured(socket: Socket<TcpSocket>): void {
    this.#socket = socket;
  }

  /** The server has accepted the connection. Nothing is sent before `connected`. */
  opened(socket: Socket<TcpSocket>): void {
    this.#socket = socket;
    if (this.destroyed) socket.terminate();
  }

  /** The connection is made, with its TLS handshake if it has one. */
  connected(): void {
    this.#isMade = true;
    if (!this.destroyed) this.flush();
  }

  write(bytes: Uint8Array): boolean {
    return this.writeCopy(bytes, bytes.length);
  }

  writeCopy(bytes: Uint8Array, byteLength: number): boolean {
    if (this.#unsent !== null || !this.#isMade) {
      const added = bytes.subarray(0, byteLength);
      this.#unsent = Buffer.concat(this.#unsent === null ? [added] : [this.#unsent, added]);
      return false;
    }
    const rest = this.#send(bytes, byteLength);
    if (rest !== null) this.#unsent = Buffer.from(rest);
    return rest === null;
  }

  /** Returns what the system has no room for. */
  #send(bytes: Uint8Array, byteLength: number): Uint8Array | null {
    // -1: the connection is closed, and "close" follows.
    const sentBytes = Math.max(0, this.#socket?.write(bytes, 0, byteLength) ?? 0);
    return sentBytes === byteLength ? null : bytes.subarray(sentBytes, byteLength);
  }

  pause(): void {
    this.#socket?.pause();
  }

  resume(): void {
    if (!this.destroyed) this.#socket?.resume();
  }

  end(): void {
    this.#isEnding = true;
    if (this.#unsent === null) this.#socket?.shutdown();
  }

  destroy(): void {
    if (this.destroyed) return;
    this.destroyed = true;
    this.#socket?.terminate();
  }

  /** The system has room for more. */
  flush(): void {
    const unsent = this.#unsent;
    if (unsent === null || !this.#isMade) return;
    this.#unsent = this.#send(unsent, unsent.length);
    if (this.#unsent !== null) return;
    if (this.#isEnding) this.#socket?.shutdown();
    this.emit("drain");
  }

  /** The connection cannot be made. */
  failed(error: Error): void {
    if (this.destroyed) return;
    this.destroyed = true;
    this.emit("error", error);
    this.#socket?.terminate();
  }

  closed(): void {
    this.destroyed = true;
    this.#unsent = null;
    this.emit("close");
  }
}

/** After this much silence, the system sends ten probes, one each second, and closes the connection if none is answered. */
const KEEPALIVE_MS = 30_000;

const HANDLER: SocketHandler<TcpSocket> = {
  data: ({ data }, bytes) => void data.emit("data", bytes),
  drain: ({ data }) => data.flush(),
  end: ({ data }) => void data.emit("end"),
  close: ({ data }) => data.closed(),
  // One of the functions above has thrown. A bug must end the process, not hide behind a closed connection.
  error: (_, error) => void setImmediate(() => raise(error)),
};

/** TLS for `connectTcp`. The handler calls `connected` when it has accepted the server. */
export interface Encryption {
  readonly options: TLSOptions;
  readonly handler: SocketHandler<TcpSocket>;
}

/** Returns a connection at once. What is written before it is made follows then. */
export function connectTcp(host: string, port: number, tls?: Encryption): ByteStream {
  const connection = new TcpSocket(null);
  let isSent = false;
  // Bun reports some errors at once, when the caller has no listeners yet.
  const fail = (error: Error): void => {
    const explained = connectError(error, host, isSent);
    setImmediate(() => connection.failed(explained));
  };
  const handler: SocketHandler<TcpSocket> = {
    ...HANDLER,
    ...tls?.handler,
    open: (socket) => {
      socket.setNoDelay(true);
      connection.opened(socket);
      if (tls === undefined) connection.connected();
    },
    connectError: (_, error) => fail(error),
  };
  const options = { allowHalfOpen: true, data: connection, socket: handler, tls: tls?.options ?? false };
  const connecting = isSocketPath(host)
    ? Bun.connect({ ...options, unix: host })
    : Bun.connect({ ...options, hostname: host, port });
  isSent = true;
  connecting.catch(fail);
  return connection;
}

/** Returns whether a host is the path of a Unix socket. Such a host has no port. */
export function isSocketPath(host: string): boolean {
  return host.includes("/");
}

/** Throws if the port is taken, or if this machine does not have the address. `adapt` adds TLS (tls-port.ts). */
export function listenTcp(
  host: string,
  port: number,
  accept: (socket: TcpSocket) => void,
  adapt: (handler: SocketHandler<TcpSocket>) => SocketHandler<TcpSocket> = (handler) => handler,
): TCPSocketListener {
  const handler: SocketHandler<TcpSocket> = {
    ...HANDLER,
    open: (socket) => {
      socket.setNoDelay(true);
      socket.setKeepAlive(true, KEEPALIVE_MS);
      socket.data = new TcpSocket(socket);
      if (isSocketPath(host)) socket.data.localPath = host;
      accept(socket.data);
    },
  };
  const options = { allowHalfOpen: true, socket: adapt(handler) };
  if (!isSocketPath(host)) return Bun.listen({ ...options, hostname: host, port });
  // It lacks only `hostname` and `port`.
  return Bun.listen({ ...options, unix: host }) as unknown as TCPSocketListener;
}

export function raise(error: unknown): never {
  throw error;
}

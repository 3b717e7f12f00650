/**
 * A thin wrapper of Bun's TCP sockets, with the subset of `Duplex` that HTTP/2 needs. `node:net` costs a server more
 * CPU time per call: about 2 µs with 64 callers, and 20 µs with one.
 */
import type { X509Certificate } from "node:crypto";
import { EventEmitter } from "node:events";
import type { Socket, SocketHandler, TCPSocketListener, TLSOptions } from "bun";
import { explainConnectError } from "./socket-problem.ts";

/**
 * An open connection, such as a TLS socket. It emits "data", "drain", "end", "error" and "close" as a `Duplex` does. An
 * outgoing one also emits "handshake" after the TCP handshake, and again after the TLS handshake.
 */
export interface ByteStream extends EventEmitter {
  readonly destroyed: boolean;
  readonly remoteAddress?: string | undefined;
  readonly remotePort?: number | undefined;
  readonly localAddress?: string | undefined;
  readonly localPort?: number | undefined;
  /** The file descriptor, if this is a socket of the operating system. */
  readonly descriptor?: number | undefined;
  /**
   * The reason why requests on this connection are rejected, such as a missing client certificate. It is null or absent
   * if they are served.
   */
  readonly refusal?: string | null;
  /** The client's verified certificate, if it presented one. */
  readonly certificate?: X509Certificate | null;
  /** Whether both ends are in this process (memory-socket.ts). */
  readonly isInProcess?: boolean;
  /** Writes the bytes. Returns false if some had to be buffered, in which case "drain" is emitted once they are sent. */
  write(bytes: Uint8Array): boolean;
  /** Writes the first `byteLength` bytes. Bytes that cannot be sent at once are copied, so the caller may reuse the buffer. */
  writeFromReusableBuffer?(bytes: Uint8Array, byteLength: number): boolean;
  /** Applies backpressure to the peer by stopping "data" events until `resume` is called. */
  pause?(): void;
  resume?(): void;
  /** Half-closes the connection once all buffered bytes are sent. The peer can still send. */
  end(): void;
  /** Closes both sides at once. */
  destroy(): void;
}

export class TcpSocket extends EventEmitter implements ByteStream {
  destroyed = false;
  refusal: string | null = null;
  certificate: X509Certificate | null = null;
  /** Whether any data has arrived. A TLS port inspects the first bytes to detect whether the client uses TLS. */
  hasReceivedBytes = false;
  /** The path of the Unix socket that accepted this connection. Null for all other connections. */
  unixSocketPath: string | null = null;
  /** The underlying socket, or null while an outgoing connection is being established. */
  #socket: Socket<TcpSocket> | null;
  #isConnected: boolean;
  /** Bytes that did not fit into the kernel's send buffer, or were written before the connection was established. */
  #unsent: Uint8Array | null = null;
  #isEnding = false;

  constructor(socket: Socket<TcpSocket> | null) {
    super();
    this.#socket = socket;
    this.#isConnected = socket !== null;
  }

  get remoteAddress(): string | undefined {
    // Strip the "::ffff:" prefix with which a dual-stack listener reports IPv4 addresses.
    return this.#socket?.remoteAddress?.replace(/^::ffff:(?=\d+\.)/, "");
  }

  get remotePort(): number | undefined {
    return this.#socket?.remotePort;
  }

  get localAddress(): string | undefined {
    return this.unixSocketPath ?? this.#socket?.localAddress;
  }

  get localPort(): number | undefined {
    return this.unixSocketPath === null ? this.#socket?.localPort : 0;
  }

  get descriptor(): number | undefined {
    // Bun's types lack this property.
    return (this.#socket as { readonly fd?: number } | null)?.fd;
  }

  /** Continues with TLS on the same connection. */
  switchToTlsSocket(socket: Socket<TcpSocket>): void {
    this.#socket = socket;
  }

  /** Called when the TCP connection is established. Writes stay buffered until `onReady`. */
  onTcpConnected(socket: Socket<TcpSocket>): void {
    this.#socket = socket;
    if (this.destroyed) socket.terminate();
    else this.emit("handshake");
  }

  /** Called when the connection is ready, after any TLS handshake. Sends the buffered writes. */
  onReady(): void {
    this.#isConnected = true;
    if (!this.destroyed) this.flush();
  }

  write(bytes: Uint8Array): boolean {
    return this.writeFromReusableBuffer(bytes, bytes.length);
  }

  writeFromReusableBuffer(bytes: Uint8Array, byteLength: number): boolean {
    if (this.#unsent !== null || !this.#isConnected) {
      const added = bytes.subarray(0, byteLength);
      this.#unsent = Buffer.concat(this.#unsent === null ? [added] : [this.#unsent, added]);
      return false;
    }
    const rest = this.#writeAndReturnUnsent(bytes, byteLength);
    if (rest !== null) this.#unsent = Buffer.from(rest);
    return rest === null;
  }

  /** Writes to the socket, and returns the bytes that the kernel did not accept, or null. */
  #writeAndReturnUnsent(bytes: Uint8Array, byteLength: number): Uint8Array | null {
    // `write` returns -1 on a closed socket. A "close" event follows.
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

  /** Sends buffered bytes when the socket becomes writable, and emits "drain" once none are left. */
  flush(): void {
    const unsent = this.#unsent;
    if (unsent === null || !this.#isConnected) return;
    this.#unsent = this.#writeAndReturnUnsent(unsent, unsent.length);
    if (this.#unsent !== null) return;
    if (this.#isEnding) this.#socket?.shutdown();
    this.emit("drain");
  }

  /** Reports that connecting has failed, and destroys the socket. */
  onError(error: Error): void {
    if (this.destroyed) return;
    this.destroyed = true;
    this.emit("error", error);
    this.#socket?.terminate();
  }

  onClosed(): void {
    this.destroyed = true;
    this.#unsent = null;
    this.emit("close");
  }
}

/**
 * The idle time before TCP keepalive starts. The kernel then sends ten probes, one per second, and closes the
 * connection if none is answered.
 */
const KEEPALIVE_IDLE_MS = 30_000;

const BASE_SOCKET_HANDLER: SocketHandler<TcpSocket> = {
  data: ({ data }, bytes) => void data.emit("data", bytes),
  drain: ({ data }) => data.flush(),
  end: ({ data }) => void data.emit("end"),
  close: ({ data }) => data.onClosed(),
  // Bun calls this if another callback of this handler throws. That is a bug, so end the process, not just the
  // connection.
  error: (_, error) => void setImmediate(() => throwError(error)),
};

/** The TLS settings for `connectTcp`. `handler` must call `TcpSocket.onReady` once it has verified the server. */
export interface TlsConnectOptions {
  readonly bunTlsOptions: TLSOptions;
  readonly handler: SocketHandler<TcpSocket>;
}

/** Starts connecting, and returns the stream at once. Writes are buffered until it is connected. */
export function connectTcp(host: string, port: number, tls?: TlsConnectOptions): ByteStream {
  const connection = new TcpSocket(null);
  let isSent = false;
  // Defer the error, because Bun reports some errors synchronously, before the caller has added its listeners.
  const fail = (error: Error): void => {
    const explained = explainConnectError(error, host, isSent);
    setImmediate(() => connection.onError(explained));
  };
  const handler: SocketHandler<TcpSocket> = {
    ...BASE_SOCKET_HANDLER,
    ...tls?.handler,
    open: (socket) => {
      socket.setNoDelay(true);
      connection.onTcpConnected(socket);
      if (tls === undefined) connection.onReady();
    },
    connectError: (_, error) => fail(error),
  };
  const options = {
    allowHalfOpen: true,
    data: connection,
    socket: handler,
    tls: tls?.bunTlsOptions ?? false,
  };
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

/** Listens on a port or Unix socket, and throws if the address is taken or not local. `adapt` adds TLS (tls-port.ts). */
export function listenTcp(
  host: string,
  port: number,
  accept: (socket: TcpSocket) => void,
  adapt: (handler: SocketHandler<TcpSocket>) => SocketHandler<TcpSocket> = (handler) => handler,
): TCPSocketListener {
  const handler: SocketHandler<TcpSocket> = {
    ...BASE_SOCKET_HANDLER,
    open: (socket) => {
      socket.setNoDelay(true);
      socket.setKeepAlive(true, KEEPALIVE_IDLE_MS);
      socket.data = new TcpSocket(socket);
      if (isSocketPath(host)) socket.data.unixSocketPath = host;
      accept(socket.data);
    },
  };
  const options = { allowHalfOpen: true, socket: adapt(handler) };
  if (!isSocketPath(host)) return Bun.listen({ ...options, hostname: host, port });
  // The cast is harmless: a Unix socket listener lacks only `hostname` and `port`.
  return Bun.listen({ ...options, unix: host }) as unknown as TCPSocketListener;
}

export function throwError(error: unknown): never {
  throw error;
}

/**
 * A gRPC server. Its ports also serve plain HTTP/1 and HTTP/2 requests. The protocol is detected from the first bytes
 * of each connection.
 */
import type { X509Certificate } from "node:crypto";
import type { ByteStream } from "../tcp-socket.ts";
import { Http1Connection, type HttpHandler } from "../http1/http1.ts";
import { HttpCall } from "../http1/http-call.ts";
import { Http2Connection, PREFACE } from "../http2/connection.ts";
import { FRAME_TYPE, FRAME_HEADER_BYTES } from "../http2/frame.ts";
import type { HeaderField } from "../http2/hpack/header-table.ts";
import { DEFAULT_BUDGET_BYTES, MemoryBudget } from "../http2/memory-budget.ts";
import { parseRequestHead, headerValue } from "../http2/request-head.ts";
import type { Stream } from "../http2/stream.ts";
import {
  PortAdmissionControl,
  sharedConnectionLimit,
  type CallerClass,
  type ConnectionLimit,
} from "./connection-limit.ts";
import { SocketListener } from "./listener.ts";
import { ServerCall, type GrpcMethodImplementation } from "./server-call.ts";
import { letReceiveBufferGrow, limitSocketBuffers } from "./socket-buffers.ts";
import { describeSocketError } from "../socket-problem.ts";
import { GrpcError, overloadedError, STATUS } from "../status.ts";
import { HTTP2_REQUIRED_ERROR } from "../call-errors.ts";
import { CERTIFICATE_END_EVENT, type CertificateEnd } from "../tls/certified-connections.ts";
import { TLS_HANDSHAKE_BYTE, type ServerTls } from "../tls/tls-port.ts";
import { FairScheduler } from "./turn-queue.ts";

export interface GrpcServerOptions {
  /** The methods to serve, by path: "/package.Service/Method". */
  readonly methods: Pick<ReadonlyMap<string, GrpcMethodImplementation>, "get">;
  /** Called before a method begins. May throw GrpcError to refuse the call, or return a method that holds it. */
  readonly authorize?: (call: ServerCall, path: string) => GrpcMethodImplementation | void;
  /** Called when a call to a known method begins. May return a callback, which receives the gRPC status when the call ends. */
  readonly onCallStarted?: (path: string, call: ServerCall) => ((status: number) => void) | null;
  /** Answers requests that are not gRPC. */
  readonly http: HttpHandler;
  /** The size limit of a request message, both before and after decompression. Larger requests fail with RESOURCE_EXHAUSTED. */
  readonly maxMessageBytes: number | ((path: string) => number);
  /** The body size limit of plain HTTP requests. Default: 4 MiB. */
  readonly maxBodyBytes?: number;
  /**
   * Until this promise resolves, the server withholds its HTTP/2 SETTINGS from clients that have not sent a request.
   * gRPC clients wait for SETTINGS before their first request, so they see the port as not ready. HTTP health checks
   * are still served.
   */
  readonly deferHandshakesUntil?: Promise<void>;
  /** Called for each connection that a port accepts, before any handshake. */
  readonly onAccepted?: (socket: ByteStream) => void;
  /** The limit on concurrent calls per connection. Clients queue further calls. Default: 256. */
  readonly maxCallsPerConnection?: number;
  /** The TLS settings. By default the server uses plaintext. */
  readonly tls?: ServerTls | null;
  /** Called when a client is refused because of a TLS failure, the connection limit, or a lack of memory for its requests. */
  readonly onClientRefused?: (clientAddress: string, reason: string) => void;
  /** The limit on open connections. By default, all ports of the process share one. */
  readonly connectionLimit?: ConnectionLimit;
  /**
   * Classifies the caller as a member, a health check or a client, by the method that it calls. The server accepts a
   * few connections beyond `connectionLimit`, but refuses the calls of clients on them. By default every caller is a
   * client.
   */
  readonly classifyCaller?: (path: string) => CallerClass;
  /** The memory that all connections together may hold. Several servers can share one. By default the server has 512 MiB of its own. */
  readonly memoryBudget?: MemoryBudget;
  /** A header that only proxies send. Their connections get a larger share of the memory. */
  readonly proxyHeader?: string;
  /** Called when a connection is closed because its client misbehaved or holds too much memory, or its certificate has ended. */
  readonly onConnectionDropped?: (clientAddress: string, reason: string) => void;
  /** The fair scheduler for the connections' work. By default the server creates its own. */
  readonly scheduler?: FairScheduler;
  /**
   * Returns whether a method has priority. Once a connection has made an authorized call to such a method, the
   * connection bypasses the scheduler and never waits for memory.
   */
  readonly isHighPriorityMethod?: (path: string) => boolean;
  /**
   * The keepalive interval. A client that sends nothing for this long gets a PING, and has the same time again to
   * answer. The default is one minute.
   */
  readonly keepaliveIntervalMs?: number;
}

/** The initial stream window. Most requests fit into it, and need no WINDOW_UPDATE. */
const STREAM_WINDOW_BYTES = 65_535;

/** The timeout for a new connection's first bytes, from which its protocol is detected. */
const HANDSHAKE_TIMEOUT_MS = 10_000;

/** The first three bytes of the HTTP/2 preface. They identify the protocol, because no HTTP/1 method begins with them. */
const HTTP2_PREFACE_PREFIX = PREFACE.subarray(0, 3);

const DRAIN_POLL_INTERVAL_MS = 5;

export class GrpcServer {
  readonly #options: GrpcServerOptions;
  readonly #listener: SocketListener;
  readonly #admissionControl: PortAdmissionControl;
  readonly #connections = new Map<{ drain(): void }, ByteStream>();
  /** The JSON gateway's connections, which share the certificate object of the HTTP connection that they serve. */
  readonly #gatewayConnectionsByCertificate = new WeakMap<X509Certificate, Set<Http2Connection>>();
  readonly #memoryBudget: MemoryBudget;
  readonly #scheduler: FairScheduler;
  readonly #maxBodyBytes: number;
  #state: "serving" | "draining" | "closing" = "serving";
  #defersHandshake: boolean;
  /** One callback for each deferred HTTP/2 handshake. They resume the handshakes when `options.deferHandshakesUntil` resolves. */
  readonly #deferredHandshakes = new Set<() => void>();

  constructor(options: GrpcServerOptions) {
    this.#defersHandshake = options.deferHandshakesUntil !== undefined;
    void options.deferHandshakesUntil?.then(() => this.#resumeDeferredHandshakes());
    this.#options = options;
    this.#maxBodyBytes = options.maxBodyBytes ?? 4 * 1024 * 1024;
    this.#memoryBudget = options.memoryBudget ?? new MemoryBudget(DEFAULT_BUDGET_BYTES);
    this.#scheduler = options.scheduler ?? new FairScheduler();
    const limit = options.connectionLimit ?? sharedConnectionLimit.get();
    this.#admissionControl = new PortAdmissionControl(limit, (socket, reason) =>
      this.#reportRefused(socket, reason),
    );
    this.#listener = new SocketListener(
      this.#admissionControl,
      options.tls ?? null,
      this.#memoryBudget,
      (socket) => {
        options.onAccepted?.(socket);
        this.#serve(socket, this.#defersHandshake);
      },
    );
  }

  /** The memory currently charged to all connections. */
  get chargedMemoryBytes(): number {
    return this.#memoryBudget.totalChargedBytes;
  }

  /** Listens on `port` at every host, and resolves to the port in use (`SocketListener.listen`). */
  listen(hosts: readonly string[], port: number): Promise<number> {
    return this.#listener.listen(hosts, port);
  }

  /**
   * Serves a connection that was accepted elsewhere. The JSON gateway connects in this way, and must not be blocked. So
   * the HTTP/2 handshake starts at once, without waiting for `options.deferHandshakesUntil`.
   */
  serve(socket: ByteStream): void {
    this.#serve(socket, false);
  }

  #resumeDeferredHandshakes(): void {
    this.#defersHandshake = false;
    for (const resume of this.#deferredHandshakes) resume();
  }

  #serve(socket: ByteStream, speaksLast: boolean): void {
    limitSocketBuffers(socket, this.#memoryBudget);
    const giveUp = (): void => socket.destroy();
    let timer = setTimeout(giveUp, HANDSHAKE_TIMEOUT_MS);
    const closeAfter = (delayMs: number | null): void => {
      clearTimeout(timer);
      if (delayMs !== null && !socket.destroyed) timer = setTimeout(giveUp, delayMs);
    };
    const undetected = { drain: giveUp };
    if (speaksLast) this.#trackConnection(socket, undetected);
    const resume = (): void => detectProtocol(Buffer.alloc(0));
    socket.once("close", () => {
      clearTimeout(timer);
      this.#deferredHandshakes.delete(resume);
    });
    const failed = (error: Error): void => this.#reportRefused(socket, describeSocketError(error));
    socket.on("error", failed);
    socket.once("end", giveUp);
    let served: Http1Connection | Http2Connection | null = null;
    socket.on(CERTIFICATE_END_EVENT, (end: CertificateEnd) => this.#endForCertificate(socket, served, end));
    let start: Buffer = Buffer.alloc(0);
    const detectProtocol = (bytes: Buffer): void => {
      const received = Buffer.concat([start, bytes]);
      const isUnanswered = speaksLast && this.#defersHandshake && hasHttp2PrefaceButNoRequest(received);
      if (isUnanswered) this.#deferredHandshakes.add(resume);
      if (isUnanswered && (socket.refusal ?? null) === null) clearTimeout(timer);
      if (received.length < HTTP2_PREFACE_PREFIX.length || isUnanswered) {
        start = received;
        return;
      }
      this.#deferredHandshakes.delete(resume);
      this.#connections.delete(undetected);
      socket.off("data", detectProtocol);
      socket.off("end", giveUp);
      // Ignore later socket errors here: a "close" event always follows.
      socket.on("error", () => {});
      socket.off("error", failed);
      const refusal = socket.refusal ?? null;
      if (refusal !== null) this.#reportRefused(socket, refusal);
      if (received.subarray(0, HTTP2_PREFACE_PREFIX.length).equals(HTTP2_PREFACE_PREFIX)) {
        if (refusal === null) clearTimeout(timer);
        letReceiveBufferGrow(socket);
        served = this.#serveHttp2(socket, refusal);
        served.receive(received);
      } else if (received[0] === TLS_HANDSHAKE_BYTE) {
        this.#reportRefused(socket, "the client uses TLS, but this port does not");
        // Reply in plaintext, so that the client's TLS library reports a protocol mismatch rather than a closed
        // connection.
        socket.write(Buffer.from("HTTP/1.1 400 Bad Request\r\nconnection: close\r\n\r\n"));
        socket.end();
      } else {
        const memory = this.#memoryBudget.openAccount((reason) => {
          this.#reportDroppedConnection(socket, reason);
          socket.destroy();
        });
        memory.reportRefusal = (reason) => this.#reportRefused(socket, reason);
        const handle = refusal === null ? this.#http1Handler(socket) : this.#httpHandler(refusal);
        const connection = new Http1Connection(socket, {
          memoryAccount: memory,
          handleRequest: handle,
          setCloseTimeout: closeAfter,
          maxBodyBytes: this.#maxBodyBytes,
        });
        served = connection;
        this.#trackConnection(socket, connection);
        connection.receive(received);
        if (refusal !== null || this.#state !== "serving") connection.drain();
      }
    };
    socket.on("data", detectProtocol);
  }

  /**
   * Stops listening and sends GOAWAY to clients, but keeps serving calls in flight and connections from other members.
   * Resolves when the clients have disconnected. Waits at most `unaryMs` for unary calls, and `streamsMs` for streams,
   * which may never end.
   */
  async drain(streamsMs: number, unaryMs: number): Promise<void> {
    if (this.#state !== "serving") return;
    this.#state = "draining";
    this.#listener.close();
    for (const [connection, socket] of this.#connections) {
      if (!(connection instanceof Http2Connection)) connection.drain();
      // Keep other members' connections open. Also keep connections from within this process, such as the JSON
      // gateway's, because in-flight requests still need them.
      else if (!connection.memory.isHighPriorityConnection && socket.isInProcess !== true)
        connection.announceDrain();
    }
    const startMs = performance.now();
    for (let waitedMs = 0; waitedMs < unaryMs; waitedMs = performance.now() - startMs) {
      const clients = this.#connections.keys().filter((each) => !isPriorityConnection(each));
      if (!clients.some((each) => waitedMs < streamsMs || hasUnaryCall(each))) return;
      await Bun.sleep(DRAIN_POLL_INTERVAL_MS);
    }
  }

  /** Ends the calls of all clients, also their streams, by closing their connections. The server keeps listening. */
  disconnectClients(why: string): void {
    for (const connection of this.#connections.keys())
      if (connection instanceof Http2Connection && !isPriorityConnection(connection)) connection.close(why);
  }

  /** Refuses new calls, waits up to `graceMs` for in-flight calls, and then closes all connections. */
  async close(graceMs: number): Promise<void> {
    this.#state = "closing";
    this.#listener.close();
    for (const connection of this.#connections.keys()) connection.drain();
    await this.#listener.waitForConnectionsToClose(graceMs);
  }

  /** Ends a connection whose certificate has expired or is revoked. Unless `isGraceful`, its calls end in this turn. */
  #endForCertificate(
    socket: ByteStream,
    connection: Http1Connection | Http2Connection | null,
    { reason, isGraceful }: CertificateEnd,
  ): void {
    if (reason !== null) this.#reportDroppedConnection(socket, reason);
    if (isGraceful && connection instanceof Http2Connection) return connection.announceDrain();
    if (isGraceful && connection !== null) return connection.drain();
    const why = reason ?? "the client's certificate has expired";
    if (connection instanceof Http2Connection) connection.close(why);
    else socket.destroy();
    const ofGateway = socket.certificate && this.#gatewayConnectionsByCertificate.get(socket.certificate);
    for (const each of ofGateway ?? []) each.close(why);
  }

  #trackConnection(socket: ByteStream, connection: { drain(): void }): void {
    this.#connections.set(connection, socket);
    socket.once("close", () => this.#connections.delete(connection));
  }

  #reportRefused(socket: ByteStream, reason: string): void {
    this.#options.onClientRefused?.(socket.remoteAddress ?? "", reason);
  }

  #reportDroppedConnection(socket: ByteStream, reason: string): void {
    this.#options.onConnectionDropped?.(socket.remoteAddress ?? "", reason);
  }

  #httpHandler(refusal: string | null): HttpHandler {
    return refusal === null ? this.#options.http : () => new Response(`${refusal}\n`, { status: 403 });
  }

  /** Returns the HTTP/1 handler. It answers gRPC calls with 505, because a 404 would be read as "unknown method". */
  #http1Handler(socket: ByteStream): HttpHandler {
    return (request) => {
      const isCall = request.method === "POST" && isGrpc(request.header("content-type"));
      if (!isCall) return this.#options.http(request);
      this.#reportRefused(socket, HTTP2_REQUIRED_ERROR.message);
      return new Response(`${HTTP2_REQUIRED_ERROR.message}\n`, { status: 505 });
    };
  }

  /**
   * Serves a connection as HTTP/2. `refusal` is the error message if the client failed the TLS checks. In that case,
   * the first call fails with this message and the connection closes.
   */
  #serveHttp2(socket: ByteStream, refusal: string | null): Http2Connection {
    const siblings =
      socket.isInProcess === true && socket.certificate
        ? this.#gatewayConnectionsByCertificate.getOrInsertComputed(socket.certificate, () => new Set())
        : null;
    const connection: Http2Connection = new Http2Connection(socket, {
      role: "server",
      memory: this.#memoryBudget,
      scheduler: this.#scheduler,
      onConnectionDropped: (reason) => this.#reportDroppedConnection(socket, reason),
      streamWindowBytes: STREAM_WINDOW_BYTES,
      maxStreams: this.#options.maxCallsPerConnection ?? 256,
      handshakeTimeoutMs: HANDSHAKE_TIMEOUT_MS,
      keepaliveIntervalMs: this.#options.keepaliveIntervalMs ?? 60_000,
      onIncomingStream: (stream, fields, isLast) => {
        if (!this.#dispatchRequest(socket, stream, fields, isLast) || refusal !== null) connection.drain();
      },
      onClose: () => {
        this.#connections.delete(connection);
        siblings?.delete(connection);
      },
    });
    siblings?.add(connection);
    connection.memory.reportRefusal = (reason) => this.#reportRefused(socket, reason);
    this.#connections.set(connection, socket);
    if (this.#state === "closing") connection.drain();
    else if (this.#state === "draining" && socket.isInProcess !== true) connection.announceDrain();
    return connection;
  }

  /** Dispatches a new request. Returns false if the connection is over the connection limit, and must close. */
  #dispatchRequest(
    socket: ByteStream,
    stream: Stream,
    fields: readonly HeaderField[],
    isLast: boolean,
  ): boolean {
    const refusal = socket.refusal ?? null;
    const head = parseRequestHead(fields);
    if (head.method !== "POST" || !isGrpc(headerValue(fields, "content-type"))) {
      const call = new HttpCall(socket, stream, head, this.#httpHandler(refusal), this.#maxBodyBytes);
      stream.listener = call;
      if (isLast) call.onRequestComplete();
      return true;
    }
    const call = new ServerCall(socket, stream, fields);
    stream.listener = call;
    let isAdmitted = true;
    try {
      if (refusal !== null) throw new GrpcError(STATUS.unauthenticated, refusal);
      const { maxMessageBytes: limit } = this.#options;
      const method = routeObserveAndAuthorizeCall(this.#options, call, head.path);
      const caller = this.#options.classifyCaller?.(head.path) ?? "client";
      if (this.#admissionControl.isOverflowSocket(socket)) {
        isAdmitted = this.#admissionControl.tryAdmitCallOnOverflowSocket(socket, caller);
        if (!isAdmitted) throw new GrpcError(STATUS.unavailable, this.#admissionControl.refusalMessage);
      }
      const { proxyHeader } = this.#options;
      if (proxyHeader !== undefined && call.header(proxyHeader) !== null) stream.memory.markAsProxy();
      if (caller === "client") refuseIfMemoryIsSpent(stream);
      else call.memory.isVital = true;
      call.dispatchTo(method, typeof limit === "number" ? limit : limit(head.path));
      if (this.#options.isHighPriorityMethod?.(head.path) === true)
        stream.memory.isHighPriorityConnection = true;
    } catch (error) {
      if (!(error instanceof GrpcError)) throw error;
      call.fail(error);
    }
    if (isLast) call.onHeaders([], true);
    return isAdmitted;
  }
}

/** Throws GrpcError for a client's call if its connection holds too much. Members and health checks are always served. */
function refuseIfMemoryIsSpent(stream: Stream): void {
  const reason = stream.memory.reasonToRefuseCalls();
  if (reason === null) return;
  stream.memory.reportRefusal(reason);
  throw overloadedError(reason);
}

/** Returns the method for a call. Throws GrpcError if there is none, or the caller may not call it. */
export function routeObserveAndAuthorizeCall(
  options: GrpcServerOptions,
  call: ServerCall,
  path: string,
): GrpcMethodImplementation {
  const method = options.methods.get(path);
  if (method === undefined) throw new GrpcError(STATUS.unimplemented, `unknown method ${path}`);
  if (!call.isOver) call.onEnded ??= options.onCallStarted?.(path, call) ?? null;
  return options.authorize?.(call, path) ?? method;
}

function isPriorityConnection(connection: object): boolean {
  return connection instanceof Http2Connection && connection.memory.isHighPriorityConnection;
}

function hasUnaryCall(connection: object): boolean {
  if (!(connection instanceof Http2Connection)) return false;
  return [...connection.streams].some(({ listener }) => listener instanceof ServerCall && listener.isUnary);
}

/** Returns whether `received` is the start of an HTTP/2 connection that has not sent a HEADERS frame yet. */
function hasHttp2PrefaceButNoRequest(received: Buffer): boolean {
  if (
    !received.subarray(0, HTTP2_PREFACE_PREFIX.length).equals(HTTP2_PREFACE_PREFIX) ||
    received.length > 1024
  )
    return false;
  let at = PREFACE.length;
  // A frame begins with its length and its type.
  for (; at + 4 <= received.length; at += FRAME_HEADER_BYTES + received.readUIntBE(at, 3))
    if (received[at + 3] === FRAME_TYPE.headers) return false;
  return true;
}

/** Matches "application/grpc", also with a suffix such as "+proto", but not "application/grpc-web". */
function isGrpc(contentType: string | null): boolean {
  if (contentType === "application/grpc") return true;
  return contentType !== null && /^application\/grpc(?:$|[+;])/.test(contentType);
}

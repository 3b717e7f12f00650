/** Implements ClientConnection with HTTP/2 over a real socket. */
import type { ByteChain } from "../../../base/byte-chain.ts";
import { ProcessLocal } from "../../../base/process/process-local.ts";
import { Http2Connection } from "../http2/connection.ts";
import type { CacheableHeaders } from "../http2/hpack/header-encoder.ts";
import { HeaderField } from "../http2/hpack/header-table.ts";
import { MemoryBudget } from "../http2/memory-budget.ts";
import type { UploadProgressListener } from "../http2/pacer.ts";
import { metadataFields } from "../metadata.ts";
import { growReceiveBufferTo } from "../server/socket-buffers.ts";
import { isConnectionRefusedError, TlsError } from "../socket-problem.ts";
import type { ByteStream } from "../tcp-socket.ts";
import { ClientCall, type UnaryCallback } from "./client-call.ts";
import type {
  ClientConnection,
  ConnectCallback,
  ConnectFailure,
  ConnectionOwner,
  Connector,
} from "./connector.ts";
import { HandshakeTimer, type DialTiming } from "./handshake-timer.ts";
import { KeepWarm } from "./keep-warm.ts";
import { UnaryCallMultiplexer } from "./multiplexer.ts";

export interface GrpcConnectionSettings {
  readonly maxMessageBytes: number;
  /**
   * The keepalive interval. A server that sends nothing for this long gets a PING, and has the same time again to
   * answer. The default is one minute.
   */
  readonly keepaliveIntervalMs?: number;
  /** The initial flow-control window for each response. Default: 1 MiB. A larger one also enlarges the socket's buffer. */
  readonly streamWindowBytes?: number;
  /**
   * If set, large requests are sent only as fast as the server reads them (pacer.ts). A call's timeout then restarts
   * whenever the server has read more data.
   */
  readonly pace?: UploadProgressListener | undefined;
}

const STREAM_WINDOW_BYTES = 1024 * 1024;
/** A request above this size can delay a PING that is queued behind it. At 250 kbit/s, 16 KiB take half a second to send. */
const LARGE_REQUEST_BYTES = 16 * 1024;

/**
 * Clients need no memory limit, because they control how much they request. A budget refers to its open connections, so
 * one that simulated processes shared would keep finished simulations alive.
 */
const unlimitedMemory = new ProcessLocal(() => new MemoryBudget(Infinity));

export class SocketConnection implements ClientConnection {
  isClosed = false;
  readonly address: string;
  readonly #maxMessageBytes: number;
  readonly #connection: Http2Connection;
  readonly #handshake: HandshakeTimer;
  /** The constant request headers of each method, by path. */
  readonly #requestHeadersByPath = new Map<string, CacheableHeaders>();
  /** The shared stream of each multiplexed method, by path. */
  readonly #multiplexers = new Map<string, UnaryCallMultiplexer>();
  #owner: ConnectionOwner | null = null;
  #isDraining = false;
  /** The value of `lastReceivedAtMs` when the last call started. While both are equal, nothing has been received since that call. */
  #lastReceiveMsAtCallStart = -Infinity;

  /** `timing` limits the wait for the server's first frame. */
  constructor(
    socket: ByteStream,
    address: string,
    settings: GrpcConnectionSettings,
    timing: DialTiming,
    done: ConnectCallback,
  ) {
    this.address = address;
    this.#maxMessageBytes = settings.maxMessageBytes;
    const { streamWindowBytes = STREAM_WINDOW_BYTES } = settings;
    let state: ConnectFailure["cause"] | "ready" | null = null;
    // `onClose` below reads `state`, so these listeners must run first. Add them before creating the Http2Connection.
    socket.on("error", (error: Error) => (state ??= connectFailureCause(error)));
    for (const event of ["end", "close"]) socket.on(event, () => (state ??= "refused"));
    this.#handshake = new HandshakeTimer(timing, () => this.close("no handshake in time"));
    socket.on("handshake", () => this.#handshake.completeStep());
    // In-process connections have no handshake timeout: a delay only means that the CPU is busy.
    if (socket.isInProcess === true) this.#handshake.stop();
    this.#connection = new Http2Connection(socket, {
      role: "client",
      memory: unlimitedMemory.get(),
      streamWindowBytes,
      // A server opens no streams. With 0, a member of release 0.8 would take this client for one of 0.6, and refuse it.
      maxStreams: 1,
      handshakeTimeoutMs: Infinity,
      keepaliveIntervalMs: settings.keepaliveIntervalMs ?? 60_000,
      onReady: () => {
        state = "ready";
        this.#handshake.completeStep();
        this.#handshake.stop();
        if (streamWindowBytes > STREAM_WINDOW_BYTES) growReceiveBufferTo(socket, streamWindowBytes);
        done(null);
      },
      onStreamFreed: () => this.#owner?.onStreamFreed(),
      onDraining: () => this.#onDraining(),
      onClose: (detail) => {
        this.isClosed = true;
        this.#handshake.stop();
        if (state !== "ready") done({ cause: state ?? "silent", detail });
      },
    });
    if (settings.pace !== undefined) this.#enablePacing(settings.pace);
  }

  #enablePacing(listener: UploadProgressListener): void {
    const { outbox } = this.#connection;
    const keepWarm = new KeepWarm(() => {
      if (!this.isClosed && !outbox.isBlockedByPeer) outbox.ping();
      return !this.isClosed;
    });
    outbox.enablePacing({
      ...listener,
      onProgress: (bytes) => {
        keepWarm.recordProgress(outbox.pacer?.roundTripMs ?? 0);
        listener.onProgress?.(bytes);
      },
    });
  }

  get canOpenStream(): boolean {
    return this.#connection.canOpenStream;
  }

  get roundTripMs(): number {
    return this.#handshake.roundTripMs;
  }

  get lastReceivedAtMs(): number {
    return this.#connection.lastReceivedAtMs;
  }

  get isServerSilentSinceLastCallBegan(): boolean {
    return this.#lastReceiveMsAtCallStart === this.lastReceivedAtMs;
  }

  get hasLargeRequestInFlight(): boolean {
    return [...this.#connection.streams].some(
      ({ listener }) => listener instanceof ClientCall && listener.lastSentMessageBytes > LARGE_REQUEST_BYTES,
    );
  }

  setOwner(user: ConnectionOwner): void {
    this.#owner = user;
    this.#requestHeadersByPath.clear();
  }

  startCall(call: ClientCall, path: string): void {
    this.#lastReceiveMsAtCallStart = this.lastReceivedAtMs;
    call.start(this.#connection, this.#requestHeadersFor(path));
  }

  tryCallOnSharedStream(
    path: string,
    request: Uint8Array | ByteChain,
    timeoutMs: number,
    done: UnaryCallback,
  ): boolean {
    this.#lastReceiveMsAtCallStart = this.lastReceivedAtMs;
    const multiplexer = this.#multiplexers.get(path);
    if (multiplexer?.needsReplacement === false) return multiplexer.tryCall(request, timeoutMs, done);
    this.#tryOpenMultiplexedStream(path);
    return false;
  }

  /** Sends two PINGs, because RaftKV delays its acknowledgement of a PING unless another one follows (outbox.ts). */
  ping(onAnswer?: () => void): void {
    this.#connection.outbox.ping(onAnswer);
    this.#connection.outbox.ping();
  }

  drain(): void {
    this.#connection.drain();
  }

  close(reason: string): void {
    this.#connection.close(reason);
  }

  #tryOpenMultiplexedStream(path: string): void {
    if (!this.canOpenStream || this.#owner === null) return;
    const fields = this.#requestHeadersFor(path);
    const multiplexer = new UnaryCallMultiplexer(
      this.#connection,
      fields,
      this.#maxMessageBytes,
      this.#owner.onCallTimeout,
    );
    // Opening the stream may have used up the last stream id, which makes the connection drain.
    if (this.#isDraining) multiplexer.close();
    else this.#multiplexers.set(path, multiplexer);
  }

  #onDraining(): void {
    this.#isDraining = true;
    this.#owner?.onDraining();
    for (const multiplexer of this.#multiplexers.values()) multiplexer.close();
    this.#multiplexers.clear();
  }

  #requestHeadersFor(path: string): CacheableHeaders {
    let fields = this.#requestHeadersByPath.get(path);
    if (fields === undefined) {
      fields = [
        new HeaderField(":method", "POST"),
        new HeaderField(":scheme", "http"),
        new HeaderField(":path", path),
        new HeaderField(":authority", this.address),
        new HeaderField("te", "trailers"),
        new HeaderField("content-type", "application/grpc"),
        new HeaderField("grpc-accept-encoding", "identity"),
        ...metadataFields(this.#owner?.metadata ?? []),
      ];
      this.#requestHeadersByPath.set(path, fields);
    }
    return fields;
  }
}

function connectFailureCause(error: Error): ConnectFailure["cause"] {
  if (error instanceof TlsError) return "tls";
  return isConnectionRefusedError(error) ? "refused" : "silent";
}

/** Returns a connector that calls `open` to create a new socket for each connection attempt. */
export function socketConnector(
  address: string,
  settings: GrpcConnectionSettings,
  open: (address: string) => ByteStream,
): Connector {
  return {
    nowMs: () => performance.now(),
    defer: (action) => void setImmediate(action),
    connect(timing, done) {
      let isCancelled = false;
      const connection = new SocketConnection(open(address), address, settings, timing, (failure) => {
        if (!isCancelled) done(failure?.detail ?? connection);
      });
      return () => {
        isCancelled = true;
        connection.close("the connection is not needed any more");
      };
    },
  };
}

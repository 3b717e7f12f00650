/** A gRPC client of one server. It connects with the first call, and again when a connection is lost. */
import { backoffMs, type Backoff } from "../../../base/backoff.ts";
import type { ByteChain } from "../../../base/byte-chain.ts";
import { Multiplexer } from "./multiplexer.ts";
import { ClientCall, type CallOptions, type ResponseHandler, type UnaryDone } from "./client-call.ts";
import { openPlain } from "./client-socket.ts";
import { Connection } from "../http2/connection.ts";
import type { FixedFields } from "../http2/hpack/header-encoder.ts";
import { HeaderField } from "../http2/hpack/header-table.ts";
import { MemoryBudget } from "../http2/memory-budget.ts";
import type { PaceListener } from "../http2/pacer.ts";
import { metadataFields, type Metadata } from "../metadata.ts";
import { GrpcError, STATUS } from "../status.ts";
import type { ByteStream } from "../tcp-socket.ts";

export interface GrpcClientOptions {
  readonly maxMessageBytes: number;
  /** Connects to the address. Default: without TLS. */
  readonly open?: (address: string) => ByteStream;
  /** Returns metadata for all calls on a connection that has just been made. */
  readonly metadata?: () => Metadata;
  /** After this long without any bytes, the server gets a PING, and as long to answer it. Default: one minute. */
  readonly silenceMs?: number;
  /** What the server may send of each answer before we allow more. Default: 1 MiB. */
  readonly streamWindowBytes?: number;
  /** Requests are paced (pacer.ts), and the timeout of a call starts again whenever the server has read more of them. */
  readonly pace?: PaceListener | undefined;
}

/**
 * How long the server may take to accept a connection and to send its first frame. After a network was interrupted, a
 * new attempt is quicker than TCP, which tries again after 1, 3 and 7 s. Each failed attempt doubles the time, for busy
 * servers.
 */
const CONNECT_TIMEOUT: Backoff = { firstMs: 1000, maxMs: 4000 };

/**
 * Pauses after failed attempts to connect; each is twice as long as the last. They are short, so that a server that
 * was restarted serves its cluster again at once.
 */
const BACKOFF: Backoff = { firstMs: 50, maxMs: 200 };

const STREAM_WINDOW_BYTES = 1024 * 1024;

/** Only a server needs a limit: a client decides itself what it asks for. */
const UNLIMITED = new MemoryBudget(Infinity);

export class GrpcClient {
  /** "host:port". */
  readonly address: string;
  readonly #options: GrpcClientOptions;
  /** Takes new calls; null: there is none. */
  #connection: Connection | null = null;
  /** A connection on which the first frame of the server has not arrived yet. */
  #attempt: Connection | null = null;
  #failedAttempts = 0;
  #pauseEndsAtMs = 0;
  /** Calls that wait for a connection, or for room on it, with their paths. */
  readonly #waiting = new Map<ClientCall, string>();
  /** By path. */
  readonly #fixedFields = new Map<string, FixedFields>();
  /** Of this connection, by path. */
  readonly #multiplexers = new Map<string, Multiplexer>();
  /** What all calls on this connection have in common. */
  #metadata: readonly HeaderField[] = [];
  readonly #onTimeout = (call: ClientCall): void => {
    this.#waiting.delete(call);
    this.#replaceSilentConnection(call.sentAtMs);
  };
  #isClosed = false;

  constructor(address: string, options: GrpcClientOptions) {
    this.address = address;
    this.#options = options;
  }

  /**
   * Begins a call. It waits for a connection that is being made; right after a failed attempt it ends with UNAVAILABLE.
   * `path` is "/package.Service/Method".
   */
  call(path: string, options: CallOptions, handler: ResponseHandler): ClientCall {
    const call = new ClientCall(handler, options, this.#options.maxMessageBytes, this.#onTimeout);
    if (this.#connection?.canOpen === true) {
      call.start(this.#connection, this.#fixedFieldsOf(path));
      return call;
    }
    this.#waiting.set(call, path);
    if (this.#connection === null) this.#connect();
    return call;
  }

  /**
   * Makes a unary call on the stream that its method has on this connection (../multiplexing.ts). Returns false if the caller must
   * make an ordinary call instead: the request is large or would have to wait, or the server has not accepted such a stream.
   */
  multiplex(path: string, request: Uint8Array | ByteChain, timeoutMs: number, done: UnaryDone): boolean {
    const multiplexer = this.#multiplexers.get(path);
    if (multiplexer?.needsReplacement === false) return multiplexer.call(request, timeoutMs, done);
    this.#offerMultiplexing(path);
    return false;
  }

  #offerMultiplexing(path: string): void {
    if (this.#connection?.canOpen !== true) return;
    const [connection, fields] = [this.#connection, this.#fixedFieldsOf(path)];
    const multiplexer = new Multiplexer(connection, fields, this.#options.maxMessageBytes, (sentAtMs) =>
      this.#replaceSilentConnection(sentAtMs),
    );
    // The stream may have taken the last id of the connection.
    if (this.#connection === connection) this.#multiplexers.set(path, multiplexer);
    else multiplexer.close();
  }

  #closeMultiplexers(): void {
    for (const multiplexer of this.#multiplexers.values()) multiplexer.close();
    this.#multiplexers.clear();
  }

  /** Lets open calls end, and refuses new ones. */
  close(): void {
    this.#isClosed = true;
    this.#failWaiting(CLOSED);
    this.#connection?.drain();
    this.#attempt?.close(CLOSED);
  }

  #connect(): void {
    if (this.#attempt !== null) return;
    if (this.#isClosed) return this.#failSoon(CLOSED);
    if (performance.now() < this.#pauseEndsAtMs) return this.#failSoon(`cannot reach ${this.address}`);
    const socket = (this.#options.open ?? openPlain)(this.address);
    const attempt: Connection = new Connection(socket, {
      role: "client",
      memory: UNLIMITED,
      streamWindowBytes: this.#options.streamWindowBytes ?? STREAM_WINDOW_BYTES,
      maxStreams: 0,
      handshakeMs: backoffMs(CONNECT_TIMEOUT, this.#failedAttempts + 1),
      silenceMs: this.#options.silenceMs ?? 60_000,
      onReady: () => this.#ready(attempt),
      onRoom: () => this.#startWaiting(),
      onDraining: () => this.#left(attempt),
      onClose: (reason) => {
        if (this.#attempt === attempt) this.#attemptFailed(reason);
      },
    });
    if (this.#options.pace !== undefined) attempt.outbox.pace(this.#options.pace);
    this.#attempt = attempt;
  }

  #ready(connection: Connection): void {
    const former = this.#connection;
    this.#attempt = null;
    this.#connection = connection;
    this.#closeMultiplexers();
    this.#fixedFields.clear();
    this.#metadata = metadataFields(this.#options.metadata?.() ?? []);
    this.#failedAttempts = 0;
    former?.drain();
    this.#startWaiting();
  }

  #attemptFailed(reason: string): void {
    this.#attempt = null;
    this.#failedAttempts += 1;
    this.#pauseEndsAtMs = performance.now() + backoffMs(BACKOFF, this.#failedAttempts);
    if (this.#connection === null) this.#failWaiting(`cannot reach ${this.address}: ${reason}`);
  }

  /** The connection takes no new calls any more. */
  #left(connection: Connection): void {
    if (this.#connection !== connection) return;
    this.#connection = null;
    this.#closeMultiplexers();
    if (this.#waiting.size > 0) this.#connect();
  }

  #startWaiting(): void {
    for (const [call, path] of this.#waiting) {
      if (this.#connection?.canOpen !== true) return;
      this.#waiting.delete(call);
      if (!call.isOver) call.start(this.#connection, this.#fixedFieldsOf(path));
    }
  }

  /** Fails the waiting calls after `call` has returned: a caller that tries again at once would never return. */
  #failSoon(message: string): void {
    setImmediate(() => {
      if (this.#connection === null && this.#attempt === null) this.#failWaiting(message);
    });
  }

  #failWaiting(message: string): void {
    const waiting = [...this.#waiting.keys()];
    this.#waiting.clear();
    for (const call of waiting) call.fail(new GrpcError(STATUS.unavailable, message));
  }

  /**
   * Tries a new connection when a call has timed out and nothing at all came since it was sent. After a network was
   * interrupted, TCP sends again only after a pause that is as long as the interruption was; a new connection works at
   * once. It replaces the old one when the first frame of the server arrives.
   */
  #replaceSilentConnection(sentAtMs: number): void {
    if (this.#connection !== null && this.#connection.receivedAtMs < sentAtMs) this.#connect();
  }

  #fixedFieldsOf(path: string): FixedFields {
    let fields = this.#fixedFields.get(path);
    if (fields === undefined) {
      fields = [
        new HeaderField(":method", "POST"),
        new HeaderField(":scheme", "http"),
        new HeaderField(":path", path),
        new HeaderField(":authority", this.address),
        new HeaderField("te", "trailers"),
        new HeaderField("content-type", "application/grpc"),
        new HeaderField("grpc-accept-encoding", "identity"),
        ...this.#metadata,
      ];
      this.#fixedFields.set(path, fields);
    }
    return fields;
  }
}

const CLOSED = "the client was closed";

/** A gRPC client for one server. It connects on the first call, and reconnects after losing the connection. */
import { backoffMs, type Backoff } from "../../../base/backoff.ts";
import type { ByteChain } from "../../../base/byte-chain.ts";
import { ClientCall, type GrpcCallOptions, type ResponseHandler, type UnaryCallback } from "./client-call.ts";
import { openPlaintextSocket } from "./client-socket.ts";
import type { ClientConnection, Connector } from "./connector.ts";
import type { DialTiming } from "./handshake-timer.ts";
import { socketConnector, type GrpcConnectionSettings } from "./socket-connection.ts";
import type { Metadata } from "../metadata.ts";
import { GrpcError, STATUS } from "../status.ts";
import type { ByteStream } from "../tcp-socket.ts";

export interface GrpcClientOptions extends GrpcConnectionSettings {
  /** Opens the socket, by default in plaintext. Ignored if the client is constructed with a Connector. */
  readonly open?: (address: string) => ByteStream;
  /** Called for each new connection. Returns the metadata to attach to every call on that connection. */
  readonly metadata?: (address: string) => Metadata;
}

/**
 * How long a dial waits for a near server's first frame. The timeout is short because, after a network outage, a new dial
 * is faster than TCP's retransmissions at 1, 3 and 7 s. It doubles after each failure, to allow for busy servers.
 */
const CONNECT_TIMEOUT_BACKOFF: Backoff = { firstMs: 1000, maxMs: 4000 };

/** The delay after a failed dial. It is short, so that a restarted server receives the next heartbeat. */
const REDIAL_BACKOFF: Backoff = { firstMs: 50, maxMs: 80 };

export class GrpcClient {
  /** The server's address as "host:port". */
  readonly address: string;
  readonly #options: GrpcClientOptions;
  readonly #connector: Connector;
  /** The connection for new calls, or null while disconnected. */
  #connection: ClientConnection | null = null;
  /** Cancels the connection attempt in progress. Null if there is none. */
  #cancelDial: (() => void) | null = null;
  #dialStepDueAtMs = 0;
  #lastDialError = "";
  #failedDialCount = 0;
  #backoffEndsAtMs = 0;
  /** Calls that wait for a connection or a free stream, with their method paths. */
  readonly #pathsOfCallsAwaitingStream = new Map<ClientCall, string>();
  readonly #onCallTimeout = (call: ClientCall): void => {
    this.#pathsOfCallsAwaitingStream.delete(call);
    this.#reconnectIfSilentSince(call.sentAtMs);
  };
  #isClosed = false;

  constructor(
    address: string,
    options: GrpcClientOptions,
    connector: Connector = socketConnector(address, options, options.open ?? openPlaintextSocket),
  ) {
    this.address = address;
    this.#options = options;
    this.#connector = connector;
  }

  /** Until this time, the distance to the server explains why the dial in progress has not ended. 0 if there is none. */
  get dialStepDueAtMs(): number {
    return this.#cancelDial === null ? 0 : this.#dialStepDueAtMs;
  }

  /** The round trip to the server, or 0 if it is unknown. */
  get roundTripMs(): number {
    return this.#connector.monitoredRoundTripMs?.() ?? this.#connection?.roundTripMs ?? 0;
  }

  /**
   * Starts a call to `path`, which is "/package.Service/Method". Without a connection, the call waits for a dial.
   * During the backoff after a failed dial, it fails with UNAVAILABLE instead.
   */
  call(path: string, options: GrpcCallOptions, handler: ResponseHandler): ClientCall {
    const call = new ClientCall(handler, options, this.#options.maxMessageBytes, this.#onCallTimeout);
    if (this.#connection?.canOpenStream === true) {
      this.#startCall(this.#connection, call, path);
      return call;
    }
    this.#pathsOfCallsAwaitingStream.set(call, path);
    if (this.#connection === null) this.#connect();
    call.moveDeadline(this.dialStepDueAtMs);
    return call;
  }

  /**
   * Sends a unary call on the method's shared stream (../multiplexing.ts). Returns false if the caller must make an
   * ordinary call instead. That happens if the request is large or cannot be sent at once, or if the server has not
   * accepted a shared stream.
   */
  tryCallOnSharedStream(
    path: string,
    request: Uint8Array | ByteChain,
    timeoutMs: number,
    done: UnaryCallback,
  ): boolean {
    return this.#connection?.tryCallOnSharedStream(path, request, timeoutMs, done) ?? false;
  }

  /** Starts a dial if the client has no connection. */
  ensureConnected(): void {
    if (this.#connection === null) this.#connect();
  }

  /**
   * Dials a replacement for `connection`, unless it has already been replaced. The replacement takes over once the
   * server has answered on it.
   */
  dialReplacementFor(connection: ClientConnection): void {
    if (this.#connection === connection) this.#connect();
  }

  /** Lets open calls end, and refuses new ones. */
  close(): void {
    this.#isClosed = true;
    this.#failWaitingCalls(CLIENT_CLOSED_MESSAGE);
    this.#connection?.drain();
    this.#cancelDial?.();
    this.#cancelDial = null;
  }

  #connect(): void {
    if (this.#cancelDial !== null) return;
    if (this.#isClosed) return this.#failWaitingCallsSoon(CLIENT_CLOSED_MESSAGE);
    if (this.#connector.nowMs() < this.#backoffEndsAtMs)
      return this.#failWaitingCallsSoon(this.#lastDialError);
    const timing: DialTiming = {
      timeoutMs: backoffMs(CONNECT_TIMEOUT_BACKOFF, this.#failedDialCount + 1),
      // After a failure, the timeout suffices for any distance, and a machine without power must not delay every call.
      roundTripMs: this.#connector.monitoredRoundTripMs?.() ?? (this.#failedDialCount > 0 ? 0 : null),
      onStep: (dueAtMs) => {
        this.#dialStepDueAtMs = dueAtMs;
        for (const call of this.#pathsOfCallsAwaitingStream.keys()) call.moveDeadline(dueAtMs);
      },
    };
    this.#dialStepDueAtMs = 0;
    this.#cancelDial = this.#connector.connect(timing, (outcome) => {
      this.#cancelDial = null;
      if (typeof outcome === "string") this.#handleDialFailure(outcome);
      else this.#adoptConnection(outcome);
    });
  }

  #adoptConnection(connection: ClientConnection): void {
    const former = this.#connection;
    this.#connection = connection;
    connection.setOwner({
      metadata: this.#options.metadata?.(connection.address) ?? [],
      onStreamFreed: () => this.#startWaitingCalls(),
      onDraining: () => this.#retireConnection(connection),
      onCallTimeout: (sentAtMs) => this.#reconnectIfSilentSince(sentAtMs),
    });
    this.#failedDialCount = 0;
    former?.drain();
    this.#startWaitingCalls();
  }

  #handleDialFailure(reason: string): void {
    this.#failedDialCount += 1;
    this.#backoffEndsAtMs = this.#connector.nowMs() + backoffMs(REDIAL_BACKOFF, this.#failedDialCount);
    this.#lastDialError = `cannot reach ${this.address}: ${reason}`;
    if (this.#connection === null) this.#failWaitingCalls(this.#lastDialError);
  }

  /** Stops using a connection that is draining, and reconnects if calls are waiting. */
  #retireConnection(connection: ClientConnection): void {
    if (this.#connection !== connection) return;
    this.#connection = null;
    if (this.#pathsOfCallsAwaitingStream.size > 0) this.#connect();
  }

  #startWaitingCalls(): void {
    for (const [call, path] of this.#pathsOfCallsAwaitingStream) {
      if (this.#connection?.canOpenStream !== true) return;
      this.#pathsOfCallsAwaitingStream.delete(call);
      if (!call.isOver) this.#startCall(this.#connection, call, path);
    }
  }

  #startCall(connection: ClientConnection, call: ClientCall, path: string): void {
    call.allowForDistance(this);
    connection.startCall(call, path);
  }

  /** Fails the waiting calls asynchronously, so that a caller that retries at once does not recurse forever. */
  #failWaitingCallsSoon(message: string): void {
    this.#connector.defer(() => {
      if (this.#connection === null && this.#cancelDial === null) this.#failWaitingCalls(message);
    });
  }

  #failWaitingCalls(message: string): void {
    const waiting = [...this.#pathsOfCallsAwaitingStream.keys()];
    this.#pathsOfCallsAwaitingStream.clear();
    for (const call of waiting) call.fail(new GrpcError(STATUS.unavailable, message));
  }

  /**
   * Dials a new connection if nothing has been received since a timed-out call was sent. After a network outage, TCP's
   * backoff can stall the old connection for as long as the outage lasted, but a new connection works at once. The old
   * connection stays in use until the server responds on the new one.
   */
  #reconnectIfSilentSince(sentAtMs: number): void {
    if (this.#connection !== null && this.#connection.lastReceivedAtMs < sentAtMs) this.#connect();
  }
}

const CLIENT_CLOSED_MESSAGE = "the client was closed";

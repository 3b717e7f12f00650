/** What a client needs of its connections. The simulator has connections without sockets and HTTP/2. */
import type { ByteChain } from "../../../base/byte-chain.ts";
import type { Metadata } from "../metadata.ts";
import type { GrpcCallOptions, ClientCall, ResponseHandler, UnaryCallback } from "./client-call.ts";

export interface ConnectFailure {
  /** "refused": no process listens, or it has closed the connection. "silent": nothing has answered. */
  readonly cause: "refused" | "silent" | "tls";
  readonly detail: string;
}

/** Called once, asynchronously: with null when the server's first frame has arrived, or else with the failure. */
export type ConnectDone = (failure: ConnectFailure | null) => void;

/** The client that makes its calls on a connection. */
export interface ConnectionOwner {
  /** Metadata attached to every call on the connection. */
  readonly metadata: Metadata;
  /** Called when a call has ended, so that a waiting call can take its stream slot. */
  readonly onStreamFreed: () => void;
  /** Called when the connection stops accepting new calls. */
  readonly onDraining: () => void;
  /** Called when a multiplexed call times out. */
  readonly onTimeout: (sentAtMs: number) => void;
}

export interface ClientConnection {
  /** The "host:port" that was called. */
  readonly address: string;
  /** Whether a call can start now. */
  readonly canOpen: boolean;
  readonly isClosed: boolean;
  /** When bytes last arrived. */
  readonly receivedAtMs: number;
  /** Whether a call has started since bytes were last received. */
  readonly awaitsAnswer: boolean;
  /** Whether a request in flight is so large that a PING may wait behind it for seconds. */
  readonly hasLargeRequest: boolean;
  setOwner(user: ConnectionOwner): void;
  /** Starts a call on a new stream. `canOpen` must be true. */
  start(call: ClientCall, path: string): void;
  /** Sends a unary call on the method's shared stream. Returns false if the caller must make an ordinary call instead. */
  multiplex(path: string, request: Uint8Array | ByteChain, timeoutMs: number, done: UnaryCallback): boolean;
  /** Sends a PING to check that the connection is alive. */
  ping(): void;
  /** Refuses new calls, and closes when those in flight have ended. */
  drain(): void;
  /** Ends the calls in flight. The server may have processed them. */
  close(reason: string): void;
}

/** Makes the connections and calls of one client. */
export interface Connector {
  nowMs(): number;
  /** Calls `action` in a later turn. */
  defer(action: () => void): void;
  newCall(
    handler: ResponseHandler,
    options: GrpcCallOptions,
    onTimeout: (call: ClientCall) => void,
  ): ClientCall;
  /**
   * Dials, and later calls `done` with the connection or an error message. The returned function cancels the dial and
   * the callback.
   */
  connect(timeoutMs: number, done: (outcome: ClientConnection | string) => void): () => void;
}

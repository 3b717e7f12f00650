/** What a client needs of its connections. The simulator has connections without sockets and HTTP/2. */
import type { ByteChain } from "../../../base/byte-chain.ts";
import type { Metadata } from "../metadata.ts";
import type { CallOptions, ClientCall, ResponseHandler, UnaryDone } from "./client-call.ts";

export interface ConnectFailure {
  /** "refused": no process listens, or it has closed the connection. "silent": nothing has answered. */
  readonly cause: "refused" | "silent" | "tls";
  readonly detail: string;
}

/** Gets null when the first frame of the server has arrived. Is called once, in a later turn. */
export type ConnectDone = (failure: ConnectFailure | null) => void;

/** The client that makes its calls on a connection. */
export interface ConnectionUser {
  /** Of all calls. */
  readonly metadata: Metadata;
  /** A call has ended, so there may be room for another one. */
  readonly onRoom: () => void;
  /** The connection takes no new calls any more. */
  readonly onDraining: () => void;
  /** The deadline of a multiplexed call has passed. */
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
  /** Whether a call has started since then. */
  readonly awaitsAnswer: boolean;
  /** Whether a request in flight is so large that a PING may wait behind it for seconds. */
  readonly hasLargeRequest: boolean;
  assign(user: ConnectionUser): void;
  /** `canOpen` must be true. */
  start(call: ClientCall, path: string): void;
  /** See `GrpcClient.multiplex`. */
  multiplex(path: string, request: Uint8Array | ByteChain, timeoutMs: number, done: UnaryDone): boolean;
  /** Makes the server send something. */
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
  newCall(handler: ResponseHandler, options: CallOptions, onTimeout: (call: ClientCall) => void): ClientCall;
  /** Calls `done` in a later turn, with a connection or the reason why there is none. Returns a function that gives up without that call. */
  connect(timeoutMs: number, done: (outcome: ClientConnection | string) => void): () => void;
}

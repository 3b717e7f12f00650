/** The interfaces between GrpcClient and its connections. */
import type { ByteChain } from "../../../base/byte-chain.ts";
import type { Metadata } from "../metadata.ts";
import type { ClientCall, UnaryCallback } from "./client-call.ts";
import type { DialTiming } from "./handshake-timer.ts";

export interface ConnectFailure {
  /**
   * "refused" means that nothing listens, or that the server closed the connection. "silent" means that there was no
   * response.
   */
  readonly cause: "refused" | "silent" | "tls";
  readonly detail: string;
}

/** Called once, asynchronously: with null when the server's first frame has arrived, or else with the failure. */
export type ConnectCallback = (failure: ConnectFailure | null) => void;

/** The metadata and callbacks that a GrpcClient registers with its connection. */
export interface ConnectionOwner {
  /** Metadata attached to every call on the connection. */
  readonly metadata: Metadata;
  /** Called when a call has ended, so that a waiting call can take its stream slot. */
  readonly onStreamFreed: () => void;
  /** Called when the connection stops accepting new calls. */
  readonly onDraining: () => void;
  /** Called when a call times out on the HTTP/2 stream that many calls share (../multiplexing.ts). */
  readonly onCallTimeout: (sentAtMs: number) => void;
}

export interface ClientConnection {
  /** The "host:port" that was dialed. */
  readonly address: string;
  /** Whether a call can start now. */
  readonly canOpenStream: boolean;
  readonly isClosed: boolean;
  /** The round trip that the dial has shown. It is too long if the server was busy then. */
  readonly roundTripMs: number;
  /** When bytes last arrived. */
  readonly lastReceivedAtMs: number;
  /** Whether the server has sent nothing since the last call started. */
  readonly isServerSilentSinceLastCallBegan: boolean;
  /** Whether a request in flight is so large that a PING may wait behind it for seconds. */
  readonly hasLargeRequestInFlight: boolean;
  setOwner(user: ConnectionOwner): void;
  /** Starts a call on a new stream. `canOpenStream` must be true. */
  startCall(call: ClientCall, path: string): void;
  /**
   * Sends a unary call on a long-lived stream that carries many calls of the same method (multiplexer.ts). Returns
   * false if the caller must make an ordinary call instead.
   */
  tryCallOnSharedStream(
    path: string,
    request: Uint8Array | ByteChain,
    timeoutMs: number,
    done: UnaryCallback,
  ): boolean;
  /** Sends a PING to check that the connection is alive. `onAnswer` is not called if the connection ends first. */
  ping(onAnswer?: () => void): void;
  /** Refuses new calls, and closes when those in flight have ended. */
  drain(): void;
  /** Closes the connection, and fails its in-flight calls. The server may already have processed those calls. */
  close(reason: string): void;
}

/** A factory for one client's connections. */
export interface Connector {
  nowMs(): number;
  /** Returns the round trip to the server if this process keeps measuring it, or else null. */
  monitoredRoundTripMs?(): number | null;
  /** Runs `action` asynchronously. */
  defer(action: () => void): void;
  /**
   * Dials, and later calls `done` with the connection or an error message. The returned function cancels the dial and
   * the callback.
   */
  connect(timing: DialTiming, done: (outcome: ClientConnection | string) => void): () => void;
}

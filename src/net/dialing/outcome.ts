/** Types for the result of dialing a peer. */
import type { MemberId } from "../../engine/raft/entry.ts";
import type { ClientConnection, ConnectFailure } from "../grpc/client/connector.ts";

export interface ClusterAndMemberId {
  readonly clusterId: string;
  readonly id: MemberId;
}

export interface PeerDialFailure {
  readonly cause: ConnectFailure["cause"] | "noAddress" | "wrongMember" | "oldRelease";
  readonly detail: string;
  /** The member that answered instead of the expected one. */
  readonly actualMember?: ClusterAndMemberId;
}

export interface IdentityCheckResult {
  /** The peer's process id. Null if the peer did not confirm its identity, for example because it has no data yet. */
  readonly processId: string | null;
}

export interface DialSuccess extends IdentityCheckResult {
  readonly connection: ClientConnection;
  /** The IP address that was dialed, or null for a reverse connection that the peer opened. */
  readonly ip: string | null;
  readonly beganAtMs: number;
  /**
   * How long the peer took to report its identity once the connection was ready. The time to connect is excluded,
   * because a lost packet or a pause may have delayed the handshake.
   */
  readonly roundTripMs: number;
}

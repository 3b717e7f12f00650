/** How an attempt to connect ends. */
import type { MemberId } from "../../engine/raft/entry.ts";
import type { ClientConnection, ConnectFailure } from "../grpc/client/connector.ts";

export interface MemberIdentity {
  readonly clusterId: string;
  readonly id: MemberId;
}

export interface DialFailure {
  readonly cause: ConnectFailure["cause"] | "noAddress" | "wrongMember";
  readonly detail: string;
  /** The wrong member. */
  readonly found?: MemberIdentity;
}

export interface Greeted {
  /** null: the process has not said that it is the member. It may have no files yet. Releases before 0.4 have the id "". */
  readonly processId: string | null;
}

export interface Dialed extends Greeted {
  readonly connection: ClientConnection;
  /** null for an offered connection. */
  readonly ip: string | null;
  readonly beganAtMs: number;
  /** Of the greeting. The handshake before it may have waited for a lost packet, or a paused process. */
  readonly roundTripMs: number;
}

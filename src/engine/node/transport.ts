import type { Configuration } from "../raft/configuration.ts";
import type { MemberId } from "../raft/entry.ts";
import type { PeerReply, PeerRequest } from "./peer-message.ts";

/**
 * How a connection to a peer has ended. "closed": the server had accepted the connection. "refused": its machine, or a
 * proxy, reports that no process listens.
 * "failed": nothing is known, as after a timeout.
 */
export type ConnectionEnd = "closed" | "refused" | "failed";

/** Sends requests to the other servers. Requests may be lost or reordered. */
export interface Transport {
  /** Calls `settle` once, later: with the reply, or with null if there will be none. */
  send(to: MemberId, request: PeerRequest, settle: (reply: PeerReply | null) => void): void;
  /** Sends queued requests now, instead of at the end of the turn. */
  flush?(): void;
  /**
   * Sets the other members and their addresses. Requests to former members are not sent any more; those that were sent
   * are still settled.
   */
  setPeers(peers: Configuration): void;
  /**
   * Opens a connection that carries no requests, and calls `onEnd` once, later, when it ends. Returns a function that closes
   * it without that call.
   */
  openIdleConnection(to: MemberId, onEnd: (end: ConnectionEnd) => void): () => void;
  /** Returns how long ago `to` last read a part of a large request; null if it never has. */
  sinceProgressMs?(to: MemberId): number | null;
  /** Connects to the other members without the usual pause between attempts. Returns how many are reachable now. */
  reachPeers?(): number;
  close(): void;
}

import type { Configuration } from "../raft/configuration.ts";
import type { MemberId } from "../raft/entry.ts";
import type { PeerReply, PeerRequest } from "./peer-message.ts";

/**
 * How a connection to a peer ended:
 *
 *   - "closed": the connection was established, and ended later.
 *   - "refused": the peer's machine, or a proxy, reported that no process is listening.
 *   - "failed": the cause is unknown, as after a timeout.
 */
export type DisconnectReason = "closed" | "refused" | "failed";

export interface LinkState {
  readonly roundTripMs: number;
  /** The sum of all large requests so far. */
  readonly uploadedBytes: number;
  /** The speed of the recent uploads, if they were slow. */
  readonly slowUploadBytesPerSecond: number | undefined;
}

/** Sends requests to the other servers. Requests may be lost or reordered. */
export interface Transport {
  /** Sends a request. `settle` is called once, asynchronously, with the reply or with null if the request failed. */
  send(to: MemberId, request: PeerRequest, settle: (reply: PeerReply | null) => void): void;
  /** Sends queued requests now, instead of at the end of the turn. */
  flush?(): void;
  /**
   * Sets the other members and their addresses. No further requests are sent to former members, but requests that are
   * already in flight still get their `settle` call.
   */
  setPeers(peers: Configuration): void;
  /**
   * Opens a connection that carries no requests, and calls `onEnd` when the connection ends. Returns a function that
   * closes the connection without calling `onEnd`.
   */
  connectToDetectPeerExit(to: MemberId, onEnd: (end: DisconnectReason) => void): () => void;
  /** Returns the shortest of the recent round trips to member `to`, or 0 if none is known. */
  roundTripMs?(to: MemberId): number;
  /** Returns what is known of the link to member `to`, or null if that member has not answered lately. */
  linkTo?(to: MemberId): LinkState | null;
  /** Returns how long ago the upload of a large request to member `to` last made progress, or null if none ever has. */
  msSinceUploadProgress?(to: MemberId): number | null;
  /** Connects to the other members, skipping the reconnect backoff. Returns how many are reachable now. */
  connectAndCountReachablePeers?(): number;
  close(): void;
}

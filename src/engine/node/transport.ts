import type { Configuration } from "../raft/configuration.ts";
import type { ServerId } from "../raft/entry.ts";
import type { PeerReply, PeerRequest } from "./peer-message.ts";

/** Sends requests to the other servers. Requests may be lost or reordered. */
export interface Transport {
  /** Calls `settle` once, later: with the reply, or with null if there will be none. */
  send(to: ServerId, request: PeerRequest, settle: (reply: PeerReply | null) => void): void;
  /**
   * Sets the other members and their addresses. Requests to former members are not sent any more; those that were sent
   * are still settled.
   */
  setPeers(peers: Configuration): void;
  close(): void;
}

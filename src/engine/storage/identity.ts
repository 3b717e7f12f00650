/** Which member of which cluster a data directory belongs to. */
import type { Configuration } from "../raft/configuration.ts";
import type { LogIndex, MemberId } from "../raft/entry.ts";
import type { LongIds } from "./member-ids.ts";

/** What a server's files belong to. Written when the server is created. Only --force-new-cluster changes it. */
export interface Identity {
  /** Random; every StartRaft draws another one. */
  readonly clusterId: string;
  readonly serverId: MemberId;
  /** See Member.incarnation. Absent: 0. */
  readonly incarnation?: number;
  /** The members when the server was created. Empty if it is to be added to a cluster, whose log names them. */
  readonly members: Configuration;
  /** The log entry that made them the members; absent if they were from the start. */
  readonly membersFrom?: LogIndex;
  /** The clusters that this server has survived (forced-cluster.ts), the oldest first; absent if there are none. */
  readonly formerClusters?: readonly string[];
  /** The server has bootstrapped an empty cluster of one with --auto-rejoin, maybe for lack of its files (server/lifecycle/facts/callers.ts). */
  readonly yieldsToClaims?: true;
  /** See member-ids.ts. Absent: the members have small ids. */
  readonly longIds?: LongIds;
  /** The cluster version before the first entry of the log, and so the same at all members. Absent: 1. A snapshot has its own. */
  readonly firstVersion?: number;
}

/** Which member of which cluster a data directory belongs to. */
import type { Configuration } from "../raft/configuration.ts";
import type { LogIndex, MemberId } from "../raft/entry.ts";
import type { InheritedEtcdIds } from "./member-ids.ts";

/** Identifies the cluster and member that own a server's files. Only a rejoin or --force-new-cluster changes it. */
export interface ServerIdentity {
  /** The cluster's id. It is chosen when the cluster is created. Each StartRaft call generates a new random id. */
  readonly clusterId: string;
  readonly serverId: MemberId;
  /** A number that grows each time the member rejoins with new files. Absent means 0. */
  readonly incarnation?: number;
  /**
   * The cluster's members when this server was created. Empty for a server that joins an existing cluster, because it
   * learns the members from the log.
   */
  readonly members: Configuration;
  /** The index of the log entry that set `members`; absent for the initial configuration. */
  readonly membersFrom?: LogIndex;
  /** The server's cluster ids before each --force-new-cluster (forced-cluster.ts), oldest first; absent if there are none. */
  readonly formerClusters?: readonly string[];
  /**
   * Set if --auto-rejoin bootstrapped this cluster, empty and with one member. The server may really belong to another
   * cluster, and merely have lost its files. If that other cluster contacts it, the server abandons the new cluster
   * (server/lifecycle/facts/callers.ts).
   */
  readonly yieldsToClaims?: true;
  /** How members get their long, etcd-style ids (member-ids.ts). Absent if the cluster uses small ids. */
  readonly longIds?: InheritedEtcdIds;
  /**
   * The cluster version before the first log entry, which is the same at all members. Absent means 1. A snapshot's
   * version takes precedence.
   */
  readonly firstVersion?: number;
}

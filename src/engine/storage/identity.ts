/** Which member of which cluster a data directory belongs to. */
import type { Configuration } from "../raft/configuration.ts";
import type { LogIndex, MemberId } from "../raft/entry.ts";
import type { InheritedEtcdIds } from "./member-ids.ts";

/** Identifies the cluster and member that own a server's files. Only a rejoin or --force-new-cluster changes it. */
export interface ServerIdentity {
  /** Chosen when the cluster is created. The frontend's StartRaft RPC creates a new cluster with a random id each time. */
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
   * Set if the server had no files, and bootstrapped an empty single-member cluster. That may have been a mistake: the
   * server may belong to an existing cluster, and merely have lost its files. If the existing cluster contacts it, the
   * server abandons the new one (server/lifecycle/model/claims.ts).
   */
  readonly yieldsToClaims?: true;
  /** The wall-clock time of that bootstrap. Present only with `yieldsToClaims`, and absent if release 0.8 made it. */
  readonly bootstrappedAtMs?: number;
  /**
   * Present if the cluster uses 64-bit, etcd-style ids. Most of these ids are computed by hashing (member-ids.ts). This
   * field lists the exceptions, which were inherited from etcd or from before --force-new-cluster.
   */
  readonly longIds?: InheritedEtcdIds;
  /**
   * The cluster version in effect before the first log entry. All members have the same value, and absent means 1. A
   * member that has a snapshot uses the version in the snapshot instead.
   */
  readonly firstVersion?: number;
}

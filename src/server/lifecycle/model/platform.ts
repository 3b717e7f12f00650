/**
 * What a member with --auto-join knows from outside its volume.
 *
 * An empty member cannot tell a first installation from a lost volume whose peers are down, and a signal does not tell a resize from a
 * restart. So a platform, such as Kubernetes, supplies the wanted size and a record of the cluster.
 */

export interface PeerName {
  readonly name: string;
  /** "host:port" */
  readonly address: string;
  readonly url: string;
}

/** A list, a name pattern, or SRV records. */
export interface PeerList {
  /** Resolves to the first members of a cluster without a platform, in the same order at all members. Rejects with RaftKvError if a lookup fails. */
  founders(): Promise<readonly PeerName[]>;
  /** Returns null without a pattern. */
  at(ordinal: number): PeerName | null;
  /** Returns null without a pattern, and for an address that does not match it. */
  ordinalOf(address: string): number | null;
}

/** Names the only cluster that may serve. It outlives all volumes. */
export interface ClusterRecord {
  readonly clusterId: string;
  /** The clusters that a force, a restore or a fresh start has replaced. "none" if it began with the order none:restore. */
  readonly replaced: readonly string[];
  /** The last order that has met a leader of this cluster, and so is void. */
  readonly refused?: string;
  /** The index of a committed configuration with several voters. A lone voter with an earlier one is an old copy. */
  readonly grownAt?: number;
  /** Changes with each swap. */
  readonly version: string;
}

export interface PlatformView {
  /** The members with lower ordinals are wanted. */
  readonly wantedSize: number;
  readonly record: ClusterRecord | null;
  /** The operator's order to recover; "": none. */
  readonly order: string;
  /** The start of the command that changes the size or gives an order; "": unknown. */
  readonly upgradeCommand: string;
  /** Precedes the name of each value in that command, as "store." does for a subchart. */
  readonly valuesPrefix?: string;
}

/** Both calls end within a few seconds, and reject with RaftKvError "unavailable". A swap that rejects may have taken effect. */
export interface Platform {
  /** Never answers from a cache. */
  read(): Promise<PlatformView>;
  /** Resolves to false if the record is no longer `former`. */
  swap(former: ClusterRecord | null, next: Omit<ClusterRecord, "version">): Promise<boolean>;
}

export interface AutoJoin {
  readonly self: PeerName;
  readonly peers: PeerList;
  /** null: all founders must answer, and a removal is a command. */
  readonly platform: Platform | null;
  /** From --replace-cluster, in the syntax of `PlatformView.order`. */
  readonly order: string;
}

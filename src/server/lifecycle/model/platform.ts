/**
 * Defines what a member with --auto-join learns from its platform, such as Kubernetes.
 *
 * The platform records the cluster's id, because an empty member whose peers are down cannot tell a first installation
 * from a lost volume. It also supplies the wanted number of members, because a stop signal looks the same for a
 * scale-down and for a restart.
 */
import { parseHostAndPort } from "../../../base/config/peers.ts";
import { MAX_MEMBERS } from "../../../engine/raft/configuration.ts";

export interface NamedPeer {
  readonly name: string;
  /** The peer's "host:port". */
  readonly address: string;
  readonly url: string;
}

/** The source of peer addresses: a list, a name pattern, or SRV records. */
export interface PeerAddressSource {
  /**
   * Resolves to the members that bootstrap the cluster when there is no platform. Every member gets them in the same
   * order. Rejects with RaftKvError if a lookup fails.
   */
  initialMembers(): Promise<readonly NamedPeer[]>;
  /** Peers may be configured as a name pattern, such as kv-{n}. Returns the peer with n = `ordinal`; null without a pattern. */
  at(ordinal: number): NamedPeer | null;
  /**
   * The inverse of `at`: returns 2 for the address of kv-2. Returns null if the address does not match, or there is no
   * pattern.
   */
  ordinalOf(address: string): number | null;
}

/** The cluster record, which the platform stores outside all volumes. It names the only cluster that may serve. */
export interface PlatformClusterRecord {
  readonly clusterId: string;
  /**
   * The ids of the clusters that recoveries have replaced. A recovery order can also restore a backup where no cluster
   * has existed before. That adds `NO_CLUSTER_ID` to the list.
   */
  readonly replaced: readonly string[];
  /**
   * The last recovery order that was invalidated. An order is meant for a cluster that cannot elect a leader, so it is
   * invalidated if the cluster turns out to have one.
   */
  readonly refused?: string;
  /**
   * The log index of a committed configuration with several voters. It reveals old copies of a member's files. For
   * example, if `grownAt` is 40, files whose latest configuration has one voter and index 10 are outdated.
   */
  readonly grownAt?: number;
  /** The record's version for compare-and-swap. */
  readonly version: string;
}

export interface PlatformState {
  /** The desired number of members. They have consecutive ordinals, from `firstOrdinal` on. */
  readonly desiredMemberCount: number;
  /** Default: 0. */
  readonly firstOrdinal?: number;
  readonly clusterRecord: PlatformClusterRecord | null;
  /** The operator's recovery order (order.ts); "" if there is none. */
  readonly recoveryOrderText: string;
  /**
   * The command-line arguments for reading the backup agent's archive: its location and flags. The list is empty if no
   * agent is installed, and absent if the platform does not say.
   */
  readonly archiveCliArguments?: readonly string[];
  /** The names of the pods that still have old settings, because the rolling update is waiting for a pod to become ready. */
  readonly outdatedPodNames?: readonly string[];
}

/**
 * Options for calling `Platform.read` periodically. After a failure, reads with these options may be rejected for some
 * seconds, as a backoff.
 */
export interface PlatformReadOptions {
  /** How long a cached answer may be reused. It expires earlier if a Kubernetes watch reports a change. */
  readonly maxCacheAgeMs: number;
}

/**
 * The orchestrator, such as Kubernetes. Each call finishes within seconds, or rejects with RaftKvError "unavailable".
 * `compareAndSwapClusterRecord` may have taken effect even if it rejects.
 */
export interface Platform {
  /** Reads the platform's state. Periodic callers pass `poll` to allow a cached answer. Other callers get a fresh one. */
  read(poll?: PlatformReadOptions): Promise<PlatformState>;
  /** Replaces the cluster record by compare-and-swap. Resolves to false if the stored record is no longer `former`. */
  compareAndSwapClusterRecord(
    former: PlatformClusterRecord | null,
    next: Omit<PlatformClusterRecord, "version">,
  ): Promise<boolean>;
}

export interface AutoJoinSettings {
  readonly self: NamedPeer;
  readonly peers: PeerAddressSource;
  /** The orchestrator. If null, a bootstrap needs all initial members, and only an operator removes members. */
  readonly platform: Platform | null;
  /** The recovery order from --replace-cluster (order.ts); "" if there is none. */
  readonly recoveryOrderText: string;
}

/** Returns `peers.at(n)` for each n from `first` up to, but excluding, `end`. Null results are left out. */
export function peersInOrdinalRange(
  peers: PeerAddressSource,
  first: number,
  end: number,
): readonly NamedPeer[] {
  const length = Math.min(end - first, MAX_MEMBERS);
  return Array.from({ length }, (_, at) => peers.at(first + at) ?? []).flat();
}

/** Returns the members that the platform asks for. */
export function desiredPeers(
  peers: PeerAddressSource,
  { firstOrdinal = 0, desiredMemberCount }: PlatformState,
): readonly NamedPeer[] {
  return peersInOrdinalRange(peers, firstOrdinal, firstOrdinal + desiredMemberCount);
}

/** Returns the peer called `name`, such as kv-2, if the peers are configured as a matching pattern, such as kv-{n}; else null. */
export function peerNamed(peers: PeerAddressSource, name: string): NamedPeer | null {
  const candidates = possibleOrdinalsIn(name).map((ordinal) => peers.at(ordinal));
  return candidates.find((peer) => peer?.name === name) ?? null;
}

/**
 * Returns the numbers that may stand for {n} in a name that was built from a pattern. Every substring of digits is a
 * candidate, because a pattern can have other digits next to {n}, as in 10.0.0.1{n}. For "kv-12", returns 1, 12 and 2.
 */
export function possibleOrdinalsIn(text: string): readonly number[] {
  return [...text.matchAll(/(?=(\d+))/g)].flatMap(([, digits = ""]) =>
    Array.from(digits, (_, last) => Number(digits.slice(0, last + 1))),
  );
}

/**
 * Returns the name by which recovery orders refer to a member. Every member must compute the same name, so it comes
 * from the configured peer list. If the member is not in that list, the name is derived from its address.
 */
export function memberNameInRecoveryOrders(
  { peers }: AutoJoinSettings,
  wanted: readonly NamedPeer[],
  address: string,
): string {
  const ordinal = peers.ordinalOf(address);
  const peer = ordinal === null ? wanted.find((each) => each.address === address) : peers.at(ordinal);
  return peer?.name ?? address.replaceAll(":", "_");
}

/** Returns the address of the member that a recovery order calls `name`; null if the name is unknown. */
export function addressForMemberName(
  { peers }: AutoJoinSettings,
  wanted: readonly NamedPeer[],
  name: string,
): string | null {
  const peer = wanted.find((each) => each.name === name) ?? peerNamed(peers, name);
  if (peer !== null) return peer.address;
  const address = name.startsWith("[") ? name.replaceAll("_", ":") : name.replace(/_(?=\d+$)/, ":");
  return parseHostAndPort(address) === null ? null : address;
}

/**
 * What a member with --auto-join knows from outside its volume.
 *
 * An empty member cannot tell a first installation from a lost volume whose peers are down, and a signal does not tell a resize from a
 * restart. So a platform, such as Kubernetes, supplies the wanted size and a record of the cluster.
 */
import { parseHostAndPort } from "../../../base/config/peers.ts";
import { MAX_MEMBERS } from "../../../engine/raft/configuration.ts";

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
  /** The location of the backup agent's archive, and the flags that open it. Empty: no agent is installed. Absent: unknown. */
  readonly archive?: readonly string[];
  /** The names of the members that keep earlier settings, because a rollout waits for a ready member. */
  readonly outdated?: readonly string[];
}

/** A read that its caller repeats. After a failure, the platform may reject it for some seconds without a call. */
export interface Poll {
  /** For so long the platform may repeat its last answer, if it watches for changes and has seen none. */
  readonly maxAgeMs: number;
}

/** Both calls end within a few seconds, and reject with RaftKvError "unavailable". A swap that rejects may have taken effect. */
export interface Platform {
  /** Answers from a cache only as far as `poll` allows. */
  read(poll?: Poll): Promise<PlatformView>;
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

/** Returns the members of a pattern with the ordinals from `first` to below `end`. */
export function peersBetween(peers: PeerList, first: number, end: number): readonly PeerName[] {
  const length = Math.min(end - first, MAX_MEMBERS);
  return Array.from({ length }, (_, at) => peers.at(first + at) ?? []).flat();
}

/** Returns null without a pattern, and for a name that does not match it. */
export function peerNamed(peers: PeerList, name: string): PeerName | null {
  const candidates = numbersIn(name).map((ordinal) => peers.at(ordinal));
  return candidates.find((peer) => peer?.name === name) ?? null;
}

/** Returns every number that a part of the text spells, because a pattern can have digits beside {n}, as in 10.0.0.1{n}. */
export function numbersIn(text: string): readonly number[] {
  return [...text.matchAll(/(?=(\d+))/g)].flatMap(([, digits = ""]) =>
    Array.from(digits, (_, last) => Number(digits.slice(0, last + 1))),
  );
}

/** Returns a member's name in an order. All members must agree on it, so one that no list has is named by its address. */
export function nameInOrder({ peers }: AutoJoin, wanted: readonly PeerName[], address: string): string {
  const ordinal = peers.ordinalOf(address);
  const peer = ordinal === null ? wanted.find((each) => each.address === address) : peers.at(ordinal);
  return peer?.name ?? address.replaceAll(":", "_");
}

/** Reverses `nameInOrder`. Returns null for any other name. */
export function addressNamed({ peers }: AutoJoin, wanted: readonly PeerName[], name: string): string | null {
  const peer = wanted.find((each) => each.name === name) ?? peerNamed(peers, name);
  if (peer !== null) return peer.address;
  const address = name.startsWith("[") ? name.replaceAll("_", ":") : name.replace(/_(?=\d+$)/, ":");
  return parseHostAndPort(address) === null ? null : address;
}

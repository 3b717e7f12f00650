/**
 * Computes the cluster id and member ids that etcd's API shows. Raft, the log and the files use server ids (0, 1, 2, …)
 * instead. There are three kinds of member id:
 *
 *   small       In clusters of release 0.1 or 0.2: the server id plus one, because clients take 0 for "no member".
 *   long        In later clusters: 64 bits of a hash of the cluster id and the server id.
 *   inherited   The id that the member had before a conversion from etcd, or before --force-new-cluster.
 *
 * All ids are derived from `ServerIdentity`, so a server knows them before it has any log entry, and they never change
 * (rule B1). Stored alarms have small ids in every cluster.
 *
 * A restored cluster therefore has new member ids. Only small and inherited ids are ever reused.
 */
import { createHash } from "node:crypto";
import type { MemberId } from "../raft/entry.ts";

/**
 * The 64-bit cluster and member ids are normally computed by hashing. These are the exceptions: ids that were kept in a
 * migration from etcd, or by --force-new-cluster. They are in hexadecimal, as etcdctl prints them. Every member stores
 * the same values.
 */
export interface InheritedEtcdIds {
  /** The inherited etcd cluster id; "" if it is derived from `clusterId`. */
  readonly keptCluster: string;
  /** The member ids that were inherited from etcd, or from before --force-new-cluster. */
  readonly keptMembers: readonly { readonly id: MemberId; readonly etcdId: string }[];
}

export interface EtcdIdSettings {
  readonly clusterId: string;
  /**
   * Present if the cluster uses 64-bit, etcd-style ids. If absent or null, a member's id in etcd's API is its server id
   * plus one.
   */
  readonly longIds?: InheritedEtcdIds | null | undefined;
}

export const NO_INHERITED_ETCD_IDS: InheritedEtcdIds = { keptCluster: "", keptMembers: [] };

/**
 * This bit is set in every hashed member id, so that the id has all 16 hexadecimal digits. It then cannot equal a
 * `legacyMemberId`, or be a substring of another id.
 */
const BIT_TO_FORCE_16_HEX_DIGITS = 1n << 60n;

export function legacyMemberId(id: MemberId): bigint {
  return BigInt(id + 1);
}

export function etcdMemberIdOf({ clusterId, longIds }: EtcdIdSettings, id: MemberId): bigint {
  if (!longIds) return legacyMemberId(id);
  const kept = longIds.keptMembers.find((member) => member.id === id);
  return kept === undefined
    ? hash64(`${clusterId} member ${id}`) | BIT_TO_FORCE_16_HEX_DIGITS
    : BigInt(`0x${kept.etcdId}`);
}

/** Returns a member's id as etcdctl and etcd's metrics print it. */
export function hexMemberIdOf(cluster: EtcdIdSettings, id: MemberId): string {
  return etcdMemberIdOf(cluster, id).toString(16);
}

/**
 * Finds the member of an alarm, by its id or its small id. Returns null if none of `servers` matches. A request that
 * changes a member must not use this, because the small id 2 is not the member that raftkv shows as 2.
 */
export function serverIdOfAlarmMember(
  cluster: EtcdIdSettings,
  servers: readonly MemberId[],
  memberId: bigint,
): MemberId | null {
  return (
    servers.find((id) => etcdMemberIdOf(cluster, id) === memberId) ??
    servers.find((id) => legacyMemberId(id) === memberId) ??
    null
  );
}

/** Returns `cluster_id` of response headers. */
export function etcdClusterIdOf({ clusterId, longIds }: EtcdIdSettings): bigint {
  return longIds?.keptCluster ? BigInt(`0x${longIds.keptCluster}`) : hash64(clusterId) | 1n;
}

/** Returns the ids after --force-new-cluster. As in etcd, `survivor` keeps its member id. Later members get new ones. */
export function etcdIdsAfterForceNewCluster(
  former: EtcdIdSettings,
  survivor: MemberId,
): { readonly longIds?: InheritedEtcdIds } {
  const keptMembers = [{ id: survivor, etcdId: hexMemberIdOf(former, survivor) }];
  return former.longIds ? { longIds: { keptCluster: "", keptMembers } } : {};
}

function hash64(text: string): bigint {
  return createHash("sha256").update(text).digest().readBigUInt64BE();
}

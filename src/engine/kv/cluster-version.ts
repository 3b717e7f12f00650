/**
 * The cluster version says which entries, messages and files every member understands. An entry in the log raises it, and it
 * never falls. Whatever an earlier release would refuse or read differently waits for `ClusterInfo.version` (V1).
 *
 *   1   release 0.1 (08cada9)
 *   2   release 0.2 (c2b57a4): entries carry their result limit, members compare their states, and the alarm CORRUPT refuses writes;
 *       snapshots are checkpoints, and can have a bumped revision; leaders save the remaining time of leases; requests can exceed
 *       etcd's default limits
 *   3   release 0.3 (aa9af30c): HashKV is etcd's number, revisions have times and authors, and prefixes and users can have limits
 *   4   release 0.4: members have incarnations, states have a lineage, stamps can step back, and the cluster remembers its archives
 *       and can be a standby
 */
import { RaftKvError } from "../../base/errors.ts";

/** Of a cluster whose log names no version, and of a program that reports none. */
export const FIRST_VERSION = 1;

/** From here on, snapshots are checkpoints: they name segments, and contain no keys. */
export const SEGMENTS_VERSION = 2;

/** From here on, leaders save the remaining time of leases. */
export const SAVED_TTLS_VERSION = 2;

/** Programs from here on know long member ids (storage/member-ids.ts). */
export const LONG_IDS_VERSION = 3;

/** From here on, HashKV is etcd's number. */
export const ETCD_HASH_VERSION = 3;

/** From here on, the time and the author of a command are stored. Earlier versions ignore these fields. */
export const STAMPS_VERSION = 3;

/** From here on, entries can set limits (limits.ts). */
export const LIMITS_VERSION = 3;

/** From here on, one question to the leader can renew several leases. */
export const SHARED_RENEWALS_VERSION = 3;

/** From here on, configurations have the incarnations of the members (P18). */
export const INCARNATIONS_VERSION = 4;

/** From here on, a state has a lineage (state/lineage.ts), and entries can name archives. */
export const LINEAGE_VERSION = 4;

/** From here on, stamps follow a clock that is set back (H2). */
export const STEPS_BACK_VERSION = 4;

/** Clients have sessions, which do not displace those of frontends and members. */
export const CLIENT_SESSIONS_VERSION = 4;

/** From here on, a cluster can be a standby (standby/). */
export const STANDBY_VERSION = 4;

/** The highest cluster version that this program understands. */
export const SUPPORTED_VERSION = 4;

/** Returns the version in a field of a message, which release 0.1 leaves out. */
export function reportedVersion(field: number | undefined): number {
  return field ?? FIRST_VERSION;
}

/** Returns the error for a `program` that must not take part in the cluster (V4); null if it may. */
export function tooOld(
  clusterVersion: number,
  supported: number = SUPPORTED_VERSION,
  program: string = "this raftkv",
): RaftKvError | null {
  if (clusterVersion <= supported) return null;
  const why = `the cluster version is ${clusterVersion}, and it supports up to ${supported}`;
  return new RaftKvError("failedPrecondition", `${program} is too old for its cluster: ${why}. Upgrade it`);
}

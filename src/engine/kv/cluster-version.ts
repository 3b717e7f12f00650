/**
 * The cluster version says which entries, messages and files every member understands. It is raised by a log entry, and
 * never decreases. A feature that an earlier release would refuse or misread stays off until `ClusterInfo.version` is
 * high enough (rule V1 in src/RULES.md).
 *
 *   1   release 0.1 (08cada9)
 *   2   release 0.2 (c2b57a4): a log entry says how many keys its transaction may return; members compare their
 *       states, and the alarm CORRUPT refuses writes; snapshots are checkpoints, and can have a bumped revision;
 *       leaders save the remaining time of leases; requests can exceed etcd's default limits
 *   3   release 0.3 (aa9af30c): HashKV matches etcd's; revisions have times and authors; prefixes and users can
 *       have limits
 *   4   release 0.4: members have incarnations; the state machine keeps a running checksum of the log (lineage);
 *       revision timestamps go back if the clock does; the cluster remembers its backup archives, and can be
 *       a standby
 *   5   release 0.8: tokens are signed with a secret that is not part of the replicated state; a deletion can have
 *       a request id
 *   6   release 0.9: client certificates can be revoked; the token key can be replaced; a log entry can
 *       let the revision jump; a transaction can delete a key that it has put
 *
 * Nothing serves below version 5. The earlier versions only decide how old files are read, and old entries applied.
 */
import { RaftKvError } from "../../base/errors.ts";

/** The version assumed when a cluster's log or a peer reports none. */
export const FIRST_CLUSTER_VERSION = 1;

/**
 * The lowest version at which a member serves clients or takes snapshots, and at which a new cluster begins. The leader
 * of an older cluster raises it to this version at once (rule V5).
 */
export const MIN_SERVING_CLUSTER_VERSION = 5;

/** The first version whose snapshots are checkpoints, which list segments instead of containing keys. */
export const MIN_VERSION_FOR_SEGMENTS = 2;

/** The first version that stores the time and author of a command. Earlier versions ignore these fields. */
export const MIN_VERSION_FOR_STAMPS = 3;

/**
 * The first version in which the state machine keeps a running checksum of the applied log (state/lineage.ts), and a
 * list of the cluster's backup archives.
 */
export const MIN_VERSION_FOR_LINEAGE = 4;

/** The first version in which revision timestamps can go backwards after the clock is set back. */
export const MIN_VERSION_FOR_DECREASING_TIMESTAMPS = 4;

/**
 * The first version in which clients have their own sessions to deduplicate retries. When the session table is full, an
 * old client session is evicted in preference to a frontend's or a member's.
 */
export const MIN_VERSION_FOR_CLIENT_SESSIONS = 4;

/** The first version in which tokens are signed with secrets that no backup holds (auth/token-secrets.ts). */
export const MIN_VERSION_FOR_TOKEN_SECRETS = 5;

/** The first version whose auth state has revoked certificates (auth/revocations.ts). */
export const MIN_VERSION_FOR_REVOCATIONS = 6;

/** The first version in which the token key can be replaced while authentication stays enabled. */
export const MIN_VERSION_FOR_REPLACING_TOKEN_KEY = 6;

/** The first version in which a log entry can let the revision jump (revision-jump.ts). */
export const MIN_VERSION_FOR_REVISION_JUMPS = 6;

/**
 * The first version in which a transaction can delete a key that it has put. Release 0.8 applies such an entry, but it
 * would refuse a retry of the call with an error that says that no attempt has taken effect.
 */
export const MIN_VERSION_FOR_DELETING_OWN_PUT = 6;

/** The highest cluster version that this program understands. */
export const MAX_SUPPORTED_CLUSTER_VERSION = 6;

/** Returns the version that a peer's message reports. An absent field means the first version. */
export function clusterVersionOrDefault(field: number | undefined): number {
  return field ?? FIRST_CLUSTER_VERSION;
}

/** Explains why a feature that needs a higher cluster version is refused. */
export function featureWaitsText(feature: string, neededVersion: number, clusterVersion: number): string {
  return (
    `the cluster version is ${clusterVersion}, and ${feature} needs ${neededVersion}. Once all members run this release, ` +
    'run "raftkv upgrade finish". The members cannot go back to the previous release afterwards'
  );
}

/** Returns an error if `program` is too old for the cluster version, otherwise null. */
export function programTooOldError(
  clusterVersion: number,
  supported: number = MAX_SUPPORTED_CLUSTER_VERSION,
  program: string = "this raftkv",
): RaftKvError | null {
  if (clusterVersion <= supported) return null;
  const why = `the cluster version is ${clusterVersion}, and it supports up to ${supported}`;
  return new RaftKvError("failedPrecondition", `${program} is too old for its cluster: ${why}. Upgrade it`);
}

/**
 * What etcd 3.4 to 3.7 keeps in its bbolt file. Numbers outside of protobuf messages are big-endian.
 *
 *   bucket           key                  value
 *   key              a revision           mvccpb.KeyValue; a tombstone sets only the field `key`
 *   lease            id i64               leasepb.Lease: id, TTL, remaining TTL
 *   meta             see KEYS_IN_META_BUCKET
 *   auth             see KEYS_IN_AUTH_BUCKET
 *   authUsers        name                 authpb.User
 *   authRoles        name                 authpb.Role
 *   members          id in hexadecimal    JSON: id, peerURLs, isLearner, name, clientURLs
 *   members_removed  id in hexadecimal    "removed"
 *   cluster          see KEYS_IN_CLUSTER_BUCKET
 *   alarm            AlarmMember          nothing
 *
 * A revision is encoded as the main revision (i64), "_", and the position of the change in its transaction (i64). For a
 * tombstone, "t" is appended. An etcd snapshot is the bbolt file followed by its SHA-256.
 */

export const BUCKETS = {
  key: "key",
  lease: "lease",
  meta: "meta",
  auth: "auth",
  users: "authUsers",
  roles: "authRoles",
  members: "members",
  removedMembers: "members_removed",
  cluster: "cluster",
  alarm: "alarm",
} as const;

export const KEYS_IN_META_BUCKET = {
  /** u64: the index of the last log entry that was applied to the database. */
  index: "consistent_index",
  /** u64: the term of the entry at the consistent index. Written from etcd 3.5 on. */
  term: "term",
  /** The revision of the last requested compaction. The compaction is complete when `finishedCompaction` has the same value. */
  scheduledCompaction: "scheduledCompactRev",
  finishedCompaction: "finishedCompactRev",
  /** JSON: the voters and learners. From 3.5 on. */
  configuration: "confState",
  /** The schema version, such as "3.6.0". Written from etcd 3.6 on. */
  storageVersion: "storageVersion",
} as const;

export const KEYS_IN_AUTH_BUCKET = {
  /** One byte: 1 if authentication is enabled, otherwise 0. */
  isEnabled: "authEnabled",
  /** u64: the auth revision. */
  revision: "authRevision",
} as const;

export const KEYS_IN_CLUSTER_BUCKET = { version: "clusterVersion" } as const;

export const REVISION_KEY_BYTES = 17;
/** The "_" between the main revision and the sub-revision. */
export const REVISION_SEPARATOR = 0x5f;
/** The "t" that etcd appends to the revision key of a deletion. */
export const TOMBSTONE_SUFFIX_BYTE = 0x74;

export const SNAPSHOT_HASH_BYTES = 32;

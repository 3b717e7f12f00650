/** Decides which keys under "<name>/" belong to the queue of a lock or election. Servers and clients must agree on it. */

/** The id of a lease that a cluster has chosen, in hexadecimal. Such ids have almost 64 bits. */
const GRANTED_LEASE_ID_PATTERN: RegExp = /^[1-9a-f][\da-f]{13,15}$/;

/**
 * Returns whether a key is that of a contender, which names its key after its lease, as etcd's Go client does. Data,
 * with or without a lease, and the keys of nested names do not count. `suffix` is the part of the key after "<name>/".
 *
 * A rewritten key keeps its place with another lease, because a Go client that resumes an election moves its key to the
 * lease of its new session.
 */
export function isLockQueueKey(suffix: string, lease: bigint, version: number): boolean {
  if (lease === 0n) return false;
  return suffix === lease.toString(16) || (version > 1 && GRANTED_LEASE_ID_PATTERN.test(suffix));
}

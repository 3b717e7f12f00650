/**
 * Constants that determine the effect of a committed entry. NEVER change one: members that run different releases would
 * diverge, and a log replay could lose an acknowledged write (rule D1). If you need a different value, add a cluster
 * version whose entries carry the value explicitly. Limits that are checked only before a proposal belong in
 * admission.ts.
 */

/** The maximum size of a transaction's result if its log entry has no `maxResultKeys`, as at cluster version 1. */
export const LEGACY_MAX_RESULT_BYTES = 32 * 1024 * 1024;

/**
 * Each key in a range counts as at least this many bytes towards a transaction's result limit, to account for the time
 * that it takes to look up the key.
 */
export const RESULT_OVERHEAD_BYTES_PER_KEY = 256;

/** The maximum nesting depth of transactions, which are decoded and run recursively. */
export const MAX_TXN_NESTING = 128;

/**
 * How many recent writes are remembered to detect retries. The limit applies separately to writes identified by a
 * client's request id and to those identified by `routerId` and `routerCall`.
 */
export const RETRY_WINDOW_CAPACITY_IN_WRITES = 65_536;

/** The maximum number of retry sessions. */
export const MAX_RETRY_SESSIONS = 1024;

/** Client sessions have ids from 2^51 to 2^52. They cannot collide with the 48-bit session ids of frontends and members. */
export const MIN_CLIENT_SESSION_ID = 2 ** 51;

/** The session that all members share to claim or delete the keys of locks (api/etcd/locks/queue-writes.ts). */
export const LOCK_CLAIM_SESSION_ID = 2 ** 50;

export function isClientSession(routerId: number): boolean {
  return routerId >= MIN_CLIENT_SESSION_ID && routerId < 2 * MIN_CLIENT_SESSION_ID;
}

/**
 * Applying a write evicts the cached results that its sender has already received. One write evicts at most this many,
 * so that no write takes long to apply. The rest are evicted when the cache is full.
 */
export const MAX_CACHED_RESULTS_EVICTED_PER_WRITE = 1024;

/**
 * Responses above this size are not cached for retries, to bound every server's memory. The responses to lock and
 * election calls are small enough to be cached.
 */
export const MAX_RESPONSE_BYTES_KEPT_FOR_RETRY = 1024;

/** The TTL that a standby assumes for an unknown lease of a copied key, until the agent fetches the lease's real TTL. */
export const STANDBY_ASSUMED_LEASE_TTL_SECONDS = 60;

/** The name of the root user, which must exist before authentication is enabled, and of the role that has all permissions. */
export const ROOT_NAME = "root";

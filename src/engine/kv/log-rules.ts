/**
 * The numbers that decide what a committed entry does. NEVER change one: members of two versions would diverge, and a replay
 * could lose an acknowledged write (rule D1). For another value, let new entries carry it, from a new cluster version on. Limits
 * that only decide what is proposed do not belong here: see admission.ts.
 */

/** The maximum size of a transaction's result, if its log entry does not specify `maxResultKeys`. */
export const LEGACY_MAX_RESULT_BYTES = 32 * 1024 * 1024;

/** The fixed cost of each key in a range towards the result limit. It accounts for the time of the lookup. */
export const RESULT_BYTES_PER_KEY = 256;

/** The maximum nesting depth of transactions, which are decoded and run recursively. */
export const MAX_TXN_NESTING = 128;

/** How many client requests, and how many routed calls, are remembered to detect retries. */
export const RETRY_WINDOW_CAPACITY = 65_536;

/** The maximum number of retry sessions. */
export const SESSION_CAPACITY = 1024;

/** Client sessions have ids from 2^51 to 2^52. They cannot collide with the 48-bit session ids of frontends and members. */
export const MIN_CLIENT_SESSION_ID = 2 ** 51;

export function isClientSession(routerId: number): boolean {
  return routerId >= MIN_CLIENT_SESSION_ID && routerId < 2 * MIN_CLIENT_SESSION_ID;
}

/**
 * Applying one write evicts at most this many answered writes from its retry session, which bounds the apply time. The
 * rest are evicted when the retry window is full.
 */
export const MAX_EVICTIONS_PER_CALL = 1024;

/** Longer responses are not cached for retries, to bound every server's memory. Lock and election responses fit. */
export const MAX_CACHED_RESPONSE_BYTES = 1024;

/** The TTL that a standby assumes for a lease that it knows only from a key, until its agent fetches the real TTL. */
export const PLACEHOLDER_TTL_SECONDS = 60;

/** The user without whom authentication cannot be enabled, and the role that may do everything. */
export const ROOT = "root";

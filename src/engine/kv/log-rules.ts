/**
 * The numbers that decide what a committed entry does. NEVER change one: members of two versions would diverge, and a replay
 * could lose an acknowledged write (D1). For another value, let new entries carry it, from a new cluster version on. Limits
 * that only decide what is proposed do not belong here: see admission.ts.
 */

/** The result limit of an entry that carries none. */
export const IMPLIED_MAX_RESULT_BYTES = 32 * 1024 * 1024;

/** What each key of a range counts towards the result limit besides its value: it takes time to find. */
export const KEY_BYTES = 256;

/** Within how many others a transaction can be. Decoding and running it are recursive. */
export const MAX_NESTING = 128;

/** How many requests are remembered, and how many routed calls. */
export const RETRY_WINDOW_CAPACITY = 65_536;

/** How many frontends have a session. */
export const SESSION_CAPACITY = 1024;

/** The sessions of clients have ids from here to twice that. Those of frontends and members have 48 bits. */
export const FIRST_CLIENT_SESSION = 2 ** 51;

export function isClientSession(routerId: number): boolean {
  return routerId >= FIRST_CLIENT_SESSION && routerId < 2 * FIRST_CLIENT_SESSION;
}

/**
 * One routed call drops at most this many answered ones, so that no call takes long to apply. What is left is dropped when
 * its place is needed.
 */
export const MAX_RELEASED = 1024;

/** Longer answers are not remembered: all servers would keep many of them. Those of locks and elections are shorter. */
export const MAX_ANSWER_BYTES = 1024;

/** Of a lease that a standby knows only from a key, until its agent has asked the source. */
export const PLACEHOLDER_TTL_SECONDS = 60;

/** The user without whom authentication cannot be enabled, and the role that may do everything. */
export const ROOT = "root";

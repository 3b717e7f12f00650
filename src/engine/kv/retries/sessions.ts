/**
 * Deduplicates retried calls, so that each takes effect once (rule C1, Raft dissertation §6.3).
 *
 * Each sender (a frontend, a forwarding member or a client) has a session, and numbers its calls from 1. A call also
 * carries `pending`, the sender's lowest unanswered call number when the call was created. Calls below `pending` are
 * never retried, so their records can be dropped:
 *
 *   call, pending | situation                      | result   | remembered calls
 *   7, 7          | the first call of the session  | new      | 7
 *   9, 7          |                                | new      | 7 9
 *   7, 7          | a retry                        | repeated | 7 9
 *   8, 7          | the first attempt was lost     | new      | 7 9 8
 *   10, 9         | 7 and 8 have been answered     | new      | 9 10
 *   8, 7          | a delayed duplicate            | repeated | 9 10
 *
 * At most `capacity` calls are remembered across all sessions. If a call is evicted while it can still be retried, its
 * session records the number as `highestEvictedCall`. An unknown call up to that number may already have been applied.
 * It is rejected as "expired", which tells the client that the outcome is unknown.
 *
 * At most MAX_RETRY_SESSIONS sessions are kept. Client sessions can be numerous, so they are evicted first. The calls
 * of an evicted session stay remembered for a while. When one is evicted, no session is left to record its number, so a
 * late retry could look new. To prevent that, a member checks `mayHaveEvictedCall` before it proposes a client's retry.
 *
 * This state depends only on the log, so it is the same on every member.
 */
import type { RetryIds } from "../commands/command.ts";
import { FifoMap } from "./fifo-map.ts";
import {
  MAX_CACHED_RESULTS_EVICTED_PER_WRITE,
  MAX_RESPONSE_BYTES_KEPT_FOR_RETRY,
  MAX_RETRY_SESSIONS,
  isClientSession,
} from "../log-rules.ts";
import { RememberedCalls, revisionAfter, type RememberedCall } from "./remembered-calls.ts";

/** The responses of a full table may have this size on average, which is 4 MiB in all. A put's response has no bytes. */
const MEAN_RESPONSE_BYTES = 64;

export interface RetrySession {
  /** The lowest call number that the session's sender may still retry. */
  readonly lowestPendingCall: number;
  /** The highest call number whose record was evicted while its sender could still retry it, or 0 if there is none. */
  readonly highestEvictedCall: number;
}

/**
 * The result of duplicate detection. Only a "new" call takes effect. "repeated" is a known duplicate, and "expired" may
 * be a duplicate whose record was evicted.
 */
export type DuplicateCheckResult = "new" | "repeated" | "expired";

export class RetrySessions {
  readonly #maxRememberedCalls: number;
  readonly #calls: RememberedCalls;
  /** Sessions keyed by router id, least recently used first. */
  readonly #sessions = new FifoMap<RetrySession, number>(MAX_RETRY_SESSIONS);

  /** `capacity` is the maximum number of remembered calls, at least 1. */
  constructor(capacity: number) {
    this.#maxRememberedCalls = capacity;
    this.#calls = new RememberedCalls(
      Math.max(MAX_RESPONSE_BYTES_KEPT_FOR_RETRY, capacity * MEAN_RESPONSE_BYTES),
    );
  }

  get entryCount(): number {
    return this.#calls.size + this.#sessions.size;
  }

  /**
   * Returns whether a call is new or a duplicate. The caller must `remember` a new call. `hasClientSessions` is true if
   * the cluster version is at least MIN_VERSION_FOR_CLIENT_SESSIONS.
   */
  checkForDuplicate(
    { routerId, routerCall }: RetryIds,
    hasClientSessions: boolean = false,
  ): DuplicateCheckResult {
    if (this.#calls.get(routerId, routerCall) !== undefined) return "repeated";
    const session = this.#sessions.get(routerId);
    // The client's session may have been evicted while some of its calls are still remembered. Suppose that call 7
    // arrives, and only call 9 is remembered. Call 7 may have been applied and then forgotten, so it is "expired".
    if (session === undefined && hasClientSessions && isClientSession(routerId))
      return routerCall < this.#calls.highestCallNumber(routerId) ? "expired" : "new";
    if (session === undefined) return "new";
    if (routerCall < session.lowestPendingCall) return "repeated";
    if (routerCall <= session.highestEvictedCall) return "expired";
    return "new";
  }

  /**
   * Returns whether the call may have been applied at `sinceRevision` or later, and then forgotten. The retry of a
   * forgotten call would take effect a second time.
   */
  mayHaveEvictedCall({ routerId, routerCall }: RetryIds, sinceRevision: number): boolean {
    // A call that may still be retried is evicted only when `#calls` is full, oldest first. But a table with free space
    // may have been full a moment ago. As a safety margin, rule out an eviction only if it is less than half full.
    if (
      this.#calls.get(routerId, routerCall) !== undefined ||
      this.#calls.size < this.#maxRememberedCalls / 2
    )
      return false;
    for (const call of this.#calls.oldestFirst()) {
      const revision = revisionAfter(call);
      if (revision !== undefined) return revision >= sinceRevision;
    }
    return true;
  }

  /**
   * If `routerId` needs a new session and the table is full, evicts a client's session, to spare those of frontends and
   * members. Only the least recently used half of the table is searched. If no client's session is there, `remember`
   * later evicts the oldest session, which belongs to a frontend or a member.
   */
  evictClientSessionIfFull({ routerId }: RetryIds): void {
    if (this.#sessions.size < MAX_RETRY_SESSIONS || this.#sessions.has(routerId)) return;
    for (const [id] of this.#sessions.oldestFirst().take(MAX_RETRY_SESSIONS / 2))
      if (isClientSession(id)) return this.#sessions.delete(id);
  }

  /** Records the new call at log index `index`, whether it was applied or refused. */
  remember(
    index: number,
    { routerId, routerCall, pending }: RetryIds,
    answer: RememberedCall["answer"],
  ): void {
    this.#dropAnsweredCalls(
      routerId,
      this.#sessions.get(routerId) ?? { lowestPendingCall: pending, highestEvictedCall: 0 },
      pending,
    );
    const dropped = this.#calls.size === this.#maxRememberedCalls ? this.#calls.oldest : null;
    if (dropped !== null) this.#evictCall(dropped);
    this.#calls.add({ routerId, routerCall, logIndex: index, answer });
  }

  cachedAnswerTo({ routerId, routerCall }: RetryIds): RememberedCall["answer"] {
    return this.#calls.get(routerId, routerCall)?.answer ?? null;
  }

  #dropAnsweredCalls(routerId: number, session: RetrySession, pending: number): void {
    const end = Math.min(pending, session.lowestPendingCall + MAX_CACHED_RESULTS_EVICTED_PER_WRITE);
    for (let call = session.lowestPendingCall; call < end; call += 1) this.#calls.delete(routerId, call);
    this.#sessions.set(
      routerId,
      pending > session.lowestPendingCall
        ? { lowestPendingCall: pending, highestEvictedCall: session.highestEvictedCall }
        : session,
    );
  }

  #evictCall({ routerId, routerCall }: RememberedCall): void {
    this.#calls.delete(routerId, routerCall);
    const session = this.#sessions.get(routerId);
    if (
      session === undefined ||
      routerCall < session.lowestPendingCall ||
      routerCall <= session.highestEvictedCall
    )
      return;
    this.#sessions.set(routerId, {
      lowestPendingCall: session.lowestPendingCall,
      highestEvictedCall: routerCall,
    });
  }

  /** Returns a point-in-time copy for a snapshot. */
  frozenCopy(): FrozenSessions {
    const sessions = this.#sessions.entries().map(([routerId, session]) => [`${routerId}`, session] as const);
    return { calls: this.#calls.frozenCopy(), sessions };
  }

  /** Restores a call from a snapshot. Returns false if the call is already known or the table is full. */
  tryAddCallFromSnapshot(call: RememberedCall): boolean {
    const isKnown = this.#calls.get(call.routerId, call.routerCall) !== undefined;
    if (isKnown || this.#calls.size === this.#maxRememberedCalls) return false;
    this.#calls.add(call);
    return true;
  }

  /** Restores a session from a snapshot. Returns false if the session is already known or the table is full. */
  tryAddSessionFromSnapshot(routerId: number, session: RetrySession): boolean {
    return this.#sessions.tryAdd(routerId, session);
  }
}

/** A point-in-time copy of Sessions. Calls are listed oldest first, and sessions least recently used first. */
export interface FrozenSessions {
  readonly calls: Iterable<readonly [name: string, call: RememberedCall]>;
  readonly sessions: Iterable<readonly [routerId: string, session: RetrySession]>;
}

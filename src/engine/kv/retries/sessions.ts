/**
 * Recognises calls that a frontend sends again, so that each takes effect once (rule C1, dissertation §6.3).
 *
 * Members forward writes with the same kind of ids, and count as frontends here. A frontend numbers its calls from 1
 * on. Each call also carries `pending`: the lowest number that had no answer when
 * this call got its number. Calls below it are never sent again, so only the others have to be remembered:
 *
 *   call, pending | why                                          | result   | remembered
 *   7, 7          | the first call of its frontend               | new      | 7
 *   9, 7          |                                              | new      | 7 9
 *   7, 7          | remembered: sent again                       | repeated | 7 9
 *   8, 7          | the message that was sent first was lost     | new      | 7 9 8
 *   10, 9         | 7 and 8 have been answered                   | new      | 9 10
 *   8, 7          | below pending: a late duplicate              | repeated | 9 10
 *
 * Memory is bounded. All frontends together have `capacity` remembered calls. When one is dropped that is still
 * pending, the frontend's session records its number as `highestEvictedCall`. A call up to that number which is not remembered
 * may have taken effect before: it is "expired", and its client learns that the outcome is unknown.
 *
 * The sessions of the last SESSION_CAPACITY frontends are kept. Without its session, a frontend's calls are still
 * recognised while they are remembered. Clients have sessions, too. They can be many, so they lose theirs first (`evictClientSessionIfFull`), and a
 * member asks `mayHaveForgotten` before it proposes a write that a client repeats.
 *
 * All this follows from the log alone, so it is the same on every server.
 */
import type { RoutedCall } from "../commands/command.ts";
import { FifoMap } from "./fifo-map.ts";
import { MAX_EVICTIONS_PER_CALL, SESSION_CAPACITY, isClientSession } from "../log-rules.ts";
import { RememberedCalls, type RememberedCall } from "./remembered-calls.ts";

export interface RetrySession {
  /** The lowest call number that the frontend may still retry. */
  readonly lowestPendingCall: number;
  /** The highest call number that was evicted while still pending, or 0. */
  readonly highestEvictedCall: number;
}

/**
 * The result of duplicate detection. Only a "new" call takes effect. "repeated" is a known duplicate, and "expired" may
 * be a duplicate whose record was evicted.
 */
export type DuplicateStatus = "new" | "repeated" | "expired";

export class Sessions {
  readonly #capacity: number;
  readonly #calls = new RememberedCalls();
  /** Sessions keyed by router id, least recently used first. */
  readonly #sessions = new FifoMap<RetrySession, number>(SESSION_CAPACITY);

  /** `capacity`: how many calls are remembered, at least 1. */
  constructor(capacity: number) {
    this.#capacity = capacity;
  }

  /**
   * Returns whether a call is new or a duplicate. The caller must `remember` a new call. `hasClientSessions` is true
   * from CLIENT_SESSIONS_VERSION on.
   */
  duplicateStatus({ routerId, routerCall }: RoutedCall, hasClientSessions: boolean = false): DuplicateStatus {
    if (this.#calls.get(routerId, routerCall) !== undefined) return "repeated";
    const session = this.#sessions.get(routerId);
    // Without the session, a call below the highest remembered one may have been applied and then evicted.
    if (session === undefined && hasClientSessions && isClientSession(routerId))
      return routerCall < this.#calls.highestCallNumber(routerId) ? "expired" : "new";
    if (session === undefined) return "new";
    if (routerCall < session.lowestPendingCall) return "repeated";
    if (routerCall <= session.highestEvictedCall) return "expired";
    return "new";
  }

  /**
   * Returns whether a call may have been applied at `sinceRevision` or later and then evicted, so that a retry would
   * wrongly be applied again.
   */
  mayHaveForgotten({ routerId, routerCall }: RoutedCall, sinceRevision: number): boolean {
    // Pending calls are evicted only when the table is full, and the oldest ones go first.
    if (this.#calls.get(routerId, routerCall) !== undefined || this.#calls.size < this.#capacity / 2)
      return false;
    for (const { answer } of this.#calls.oldestFirst())
      if (typeof answer === "object" && answer !== null) return answer.revision >= sinceRevision;
    return true;
  }

  /**
   * Frees a session slot if the call needs one, by evicting a client session from the older half. If there is none,
   * `remember` evicts the oldest session.
   */
  evictClientSessionIfFull({ routerId }: RoutedCall): void {
    if (this.#sessions.size < SESSION_CAPACITY || this.#sessions.has(routerId)) return;
    for (const [id] of this.#sessions.oldestFirst().take(SESSION_CAPACITY / 2))
      if (isClientSession(id)) return this.#sessions.delete(id);
  }

  /** Records the new call at log index `index`, whether it was applied or refused. */
  remember(
    index: number,
    { routerId, routerCall, pending }: RoutedCall,
    answer: RememberedCall["answer"],
  ): void {
    this.#dropAnsweredCalls(
      routerId,
      this.#sessions.get(routerId) ?? { lowestPendingCall: pending, highestEvictedCall: 0 },
      pending,
    );
    const dropped = this.#calls.size === this.#capacity ? this.#calls.oldest : null;
    if (dropped !== null) this.#evictCall(dropped);
    this.#calls.add({ routerId, routerCall, index, answer });
  }

  cachedAnswerTo({ routerId, routerCall }: RoutedCall): RememberedCall["answer"] {
    return this.#calls.get(routerId, routerCall)?.answer ?? null;
  }

  #dropAnsweredCalls(routerId: number, session: RetrySession, pending: number): void {
    const end = Math.min(pending, session.lowestPendingCall + MAX_EVICTIONS_PER_CALL);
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
  freeze(): FrozenSessions {
    const sessions = this.#sessions.entries().map(([routerId, session]) => [`${routerId}`, session] as const);
    return { calls: this.#calls.freeze(), sessions };
  }

  /** Adds the next call of a snapshot. Returns false if it is there already or there is no space. */
  restoreCall(call: RememberedCall): boolean {
    const isKnown = this.#calls.get(call.routerId, call.routerCall) !== undefined;
    if (isKnown || this.#calls.size === this.#capacity) return false;
    this.#calls.add(call);
    return true;
  }

  /** Adds the next session of a snapshot. Returns false if it is there already or there is no space. */
  restoreSession(routerId: number, session: RetrySession): boolean {
    return this.#sessions.add(routerId, session);
  }
}

/** The content of Sessions at one moment: the calls oldest first, and the session that was used longest ago first. */
export interface FrozenSessions {
  readonly calls: Iterable<readonly [name: string, call: RememberedCall]>;
  readonly sessions: Iterable<readonly [routerId: string, session: RetrySession]>;
}

/**
 * Detects duplicate writes in a log of format 1, exactly as the release that wrote the log did. These rules differ from
 * those in kv/retries/sessions.ts, and must never change.
 */
import { FifoMap } from "../../kv/retries/fifo-map.ts";
import type { Format1RequestIds } from "./format1-log-file.ts";

interface Session {
  /** The lowest call number that the frontend may still retry. */
  readonly lowestPendingCall: number;
  /**
   * Calls below this number are forgotten. The number catches up with `lowestPendingCall` gradually, by at most
   * MAX_CALLS_FORGOTTEN_AT_ONCE for each new call of the session.
   */
  readonly lowestRetainedCall: number;
  /** The highest call number that was evicted from `appliedCalls` for lack of capacity, although the frontend could still retry it. */
  highestEvictedCall: number;
  /**
   * Retries of calls below this number are refused, because an earlier, expired session may have applied them. The
   * value is the number of the call that opened this session, or 0 if no session had expired before that call.
   */
  readonly firstCallNumber: number;
}

const MAX_CALLS_FORGOTTEN_AT_ONCE = 256;

export class Format1DuplicateFilter {
  /** The fingerprint of each applied request's keys and values, by "clientId/requestId". */
  readonly requestFingerprints: FifoMap<string>;
  /** The set of applied calls. Key and value are both "routerId/routerCall". */
  readonly appliedCalls: FifoMap<string>;
  /** The session of each frontend, by router id. */
  readonly sessions: FifoMap<Session>;
  #hasAnySessionExpired: boolean;

  constructor(retryCapacity = 65_536, sessionCapacity = 1024, expiredSessions = 0) {
    this.requestFingerprints = new FifoMap(retryCapacity);
    this.appliedCalls = new FifoMap(retryCapacity);
    this.sessions = new FifoMap(sessionCapacity);
    this.#hasAnySessionExpired = expiredSessions > 0;
  }

  /** Records the log's next write. Returns false if the write must be skipped as a possible duplicate. */
  recordUnlessDuplicate(ids: Format1RequestIds, fingerprint: string): boolean {
    if (ids.routerId !== undefined && !this.#recordCallUnlessDuplicate(ids)) return false;
    if (ids.clientId === undefined) return true;
    const name = `${ids.clientId}/${ids.requestId}`;
    if (this.requestFingerprints.get(name) === fingerprint) return false;
    this.requestFingerprints.set(name, fingerprint);
    return true;
  }

  #recordCallUnlessDuplicate(ids: Format1RequestIds): boolean {
    const name = `${ids.routerId}/${ids.routerCall}`;
    if (this.appliedCalls.has(name) || !this.#updateSessionUnlessDuplicate(ids)) return false;
    const dropped = this.appliedCalls.set(name, name);
    if (dropped === null) return true;
    const [routerId = "", call] = dropped.split("/");
    const session = this.sessions.get(routerId);
    if (
      session !== undefined &&
      Number(call) >= Math.max(session.lowestPendingCall, session.highestEvictedCall)
    ) {
      session.highestEvictedCall = Number(call);
    }
    return true;
  }

  #updateSessionUnlessDuplicate({
    routerId,
    routerCall = 0,
    routerPending = 0,
    routerRetried = false,
  }: Format1RequestIds): boolean {
    if (routerPending === 0) return true;
    const session = this.sessions.get(`${routerId}`);
    if (session === undefined) {
      if (routerRetried && this.#hasAnySessionExpired) return false;
      const opener = this.#hasAnySessionExpired ? routerCall : 0;
      const opened = {
        lowestPendingCall: routerPending,
        lowestRetainedCall: routerPending,
        highestEvictedCall: 0,
        firstCallNumber: opener,
      };
      if (this.sessions.set(`${routerId}`, opened) !== null) this.#hasAnySessionExpired = true;
      return true;
    }
    if (routerCall < session.lowestPendingCall || routerCall <= session.highestEvictedCall) return false;
    if (routerRetried && routerPending <= session.firstCallNumber) return false;
    const pending = Math.max(session.lowestPendingCall, routerPending);
    const released = Math.min(pending, session.lowestRetainedCall + MAX_CALLS_FORGOTTEN_AT_ONCE);
    for (let call = session.lowestRetainedCall; call < released; call++)
      this.appliedCalls.delete(`${routerId}/${call}`);
    this.sessions.set(`${routerId}`, {
      ...session,
      lowestPendingCall: pending,
      lowestRetainedCall: released,
    });
    return true;
  }
}

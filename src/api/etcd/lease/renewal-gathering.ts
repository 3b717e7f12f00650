/**
 * Lets renewals that no caller waits for leave together, so that they share one write to the leader or one round of heartbeats.
 * Clients send most renewals in the background, long before their leases end. Those of one stream also share one question.
 *
 * A caller does wait for the first renewal of a stream, and for those that it sends one after the other.
 */
import type { LeaseId } from "../../../engine/kv/key-version.ts";
import { pause, type Clock } from "../../../base/clock.ts";

/** The least time between two gatherings. */
const GATHER_MS = 25;

/** A renewal that follows the last answer within this time has waited for it. */
const CHAINED_MS = 100;

export interface Renewer {
  /** Resolves to the new time of each lease, in seconds. */
  renew(ids: readonly LeaseId[]): Promise<readonly number[]>;
  /** Returns false for a renewal that could delay others, or fail them. */
  mayShare(id: LeaseId): boolean;
}

interface GatheredRequest {
  readonly ids: LeaseId[];
  readonly times: Promise<readonly number[]>;
}

export class RenewalGathering {
  readonly #clock: Clock;
  #gathered: Promise<void> | null = null;
  #nextMs = 0;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Returns a function that renews a lease for one stream, and resolves to what `answer` makes of its time. */
  of({ renew, mayShare }: Renewer): <R>(id: LeaseId, answer: (seconds: number) => R) => Promise<R> {
    const clock = this.#clock;
    let inFlight = 0;
    let hasOverlapped = false;
    let chainedUntilMs = Infinity;
    let shared: GatheredRequest | null = null;
    const gathered = (): GatheredRequest => {
      const ids: LeaseId[] = [];
      const times = this.#gather().then(() => {
        shared = null;
        return renew(ids);
      });
      return { ids, times };
    };
    return (id, answer) => {
      hasOverlapped ||= inFlight > 0;
      inFlight += 1;
      const isAwaited = !hasOverlapped && clock.nowMs() < chainedUntilMs;
      const leaderRequest = isAwaited ? null : mayShare(id) ? (shared ??= gathered()) : gathered();
      const at = leaderRequest === null ? 0 : leaderRequest.ids.push(id) - 1;
      return (leaderRequest?.times ?? renew([id])).then((times) => {
        inFlight -= 1;
        if (!hasOverlapped) chainedUntilMs = clock.nowMs() + CHAINED_MS;
        return answer(times[at] ?? 0);
      });
    };
  }

  #gather(): Promise<void> {
    const clock = this.#clock;
    return (this.#gathered ??= pause(clock, this.#nextMs - clock.nowMs()).finally(() => {
      this.#nextMs = clock.nowMs() + GATHER_MS;
      this.#gathered = null;
    }));
  }
}

/**
 * The round trip to another process, and the waits that are counted in it (rule N6).
 *
 * A slow answer may only mean that the process was paused or busy, so the shortest of the recent round trips counts.
 */

/** No wait is counted in longer round trips than this, so that a sick peer cannot slow a failover without bound. */
export const MAX_ROUND_TRIP_MS = 1000;
const KEPT_MEASUREMENTS = 4;
/** A measurement that exceeds the shortest one by this much may mean that the link has changed. */
const SURPRISING_INCREASE_MS = 30;
/** A call may take this many round trips: one for itself, and the rest for a new connection or a lost packet. */
const ROUND_TRIPS_PER_CALL = 4;
/** The round trips of a call whose server dials another process with TLS, and then commits a few entries. */
export const ROUND_TRIPS_PER_NESTED_CALL = 16;

export class RecentRoundTrips {
  readonly #measuredMs: number[] = [];

  /** 0 before the first measurement. */
  get shortestMs(): number {
    return this.isEmpty ? 0 : Math.min(MAX_ROUND_TRIP_MS, ...this.#measuredMs);
  }

  get isEmpty(): boolean {
    return this.#measuredMs.length === 0;
  }

  /** Whether the next measurement may well change `shortestMs`, and so should follow soon. */
  get isInDoubt(): boolean {
    const latestMs = Math.min(MAX_ROUND_TRIP_MS, this.#measuredMs.at(-1) ?? 0);
    const trustedMs = this.#measuredMs.length < KEPT_MEASUREMENTS ? 0 : this.shortestMs;
    return latestMs > trustedMs + SURPRISING_INCREASE_MS;
  }

  record(roundTripMs: number): void {
    this.#measuredMs.push(roundTripMs);
    if (this.#measuredMs.length > KEPT_MEASUREMENTS) this.#measuredMs.shift();
  }
}

/** A timeout that is `timeoutMs` for a near server, and grows with the distance up to `maxTimeoutMs`. */
export interface ElasticTimeout {
  readonly timeoutMs: number;
  readonly maxTimeoutMs: number;
}

/** Returns the timeout for a call that this process limits by itself. `maxTimeoutMs` is for the deadline of a user. */
export function elasticTimeout(timeoutMs: number, maxTimeoutMs: number = Infinity): ElasticTimeout {
  return { timeoutMs, maxTimeoutMs };
}

/** Returns how long to wait for the answer to a call: `leastMs`, or longer if the other process is far away. */
export function callTimeoutMs(
  leastMs: number,
  roundTripMs: number,
  roundTrips: number = ROUND_TRIPS_PER_CALL,
): number {
  return Math.max(leastMs, Math.ceil(roundTrips * roundTripMs));
}

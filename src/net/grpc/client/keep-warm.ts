/**
 * Keeps TCP's congestion window open between large messages on a long link. Linux halves that window for each
 * retransmission timeout in which a connection sends nothing, and slow start then needs seven round trips for a megabyte.
 * Any packet prevents that, so the connection sends PINGs for a while after each large message.
 */

/** A retransmission timeout is at least 200 ms longer than the round trip. */
const PING_INTERVAL_BEYOND_ROUND_TRIP_MS = 100;
/** On a shorter link, slow start costs too little to be worth waking two idle processes. */
const MIN_ROUND_TRIP_MS = 5;
const KEEP_WARM_FOR_MS = 10 * 60_000;

interface Timers {
  nowMs(): number;
  setTimer(delayMs: number, action: () => void): unknown;
}

const REAL_TIMERS: Timers = {
  nowMs: () => performance.now(),
  setTimer: (delayMs, action) => setTimeout(action, delayMs),
};

export class KeepWarm {
  readonly #clock: Timers;
  readonly #tryPing: () => boolean;
  #untilMs = -Infinity;
  #roundTripMs = 0;
  #isTimerSet = false;

  /** `tryPing` sends a PING, or returns false if the connection has ended. */
  constructor(tryPing: () => boolean, clock: Timers = REAL_TIMERS) {
    this.#clock = clock;
    this.#tryPing = tryPing;
  }

  /** Records that the peer has read part of a large message. */
  recordProgress(roundTripMs: number): void {
    this.#roundTripMs = roundTripMs;
    this.#untilMs = this.#clock.nowMs() + KEEP_WARM_FOR_MS;
    if (!this.#isTimerSet) this.#schedulePing();
  }

  #schedulePing(): void {
    if (this.#roundTripMs < MIN_ROUND_TRIP_MS) return;
    this.#isTimerSet = true;
    this.#clock.setTimer(this.#roundTripMs + PING_INTERVAL_BEYOND_ROUND_TRIP_MS, () => {
      this.#isTimerSet = false;
      if (this.#clock.nowMs() < this.#untilMs && this.#tryPing()) this.#schedulePing();
    });
  }
}

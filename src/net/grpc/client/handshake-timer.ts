/**
 * The timeout of a dial, which counts in round trips (rule N6).
 *
 * A dial has up to three steps of about one round trip each: TCP, TLS, and the server's first frame. Each step shows how
 * long the next one may take. A paused process on a near machine therefore gets no extra time, because its kernel
 * completes the first step at once.
 */
import { callTimeoutMs, MAX_ROUND_TRIP_MS } from "./round-trips.ts";

/** Until the longest round trip has passed, a far machine cannot be told from one without power. */
const FIRST_CONTACT_TIMEOUT_MS = MAX_ROUND_TRIP_MS + 200;

export interface DialTiming {
  /** The dial fails after this time, unless the distance explains the delay. */
  readonly timeoutMs: number;
  /** The round trip to expect, or null if nothing is known about the address. */
  readonly roundTripMs: number | null;
  /** Called when a step begins, with the `performance.now()` time until which the distance explains a delay. */
  readonly onStep: (dueAtMs: number) => void;
}

export class HandshakeTimer {
  /** The duration of the longest step. A local proxy completes the first steps at once, also for a far server. */
  roundTripMs = 0;
  readonly #timing: DialTiming;
  readonly #onTimeout: () => void;
  readonly #beganAtMs = performance.now();
  #stepBeganAtMs = this.#beganAtMs;
  #timer: ReturnType<typeof setTimeout> | undefined;
  #isStopped = false;

  constructor(timing: DialTiming, onTimeout: () => void) {
    this.#timing = timing;
    this.#onTimeout = onTimeout;
    const { roundTripMs } = timing;
    this.#allow(roundTripMs === null ? FIRST_CONTACT_TIMEOUT_MS : callTimeoutMs(0, roundTripMs));
  }

  completeStep(): void {
    if (this.#isStopped) return;
    const nowMs = performance.now();
    this.roundTripMs = Math.min(MAX_ROUND_TRIP_MS, Math.max(this.roundTripMs, nowMs - this.#stepBeganAtMs));
    this.#stepBeganAtMs = nowMs;
    this.#allow(callTimeoutMs(0, Math.max(this.roundTripMs, this.#timing.roundTripMs ?? 0)));
  }

  stop(): void {
    this.#isStopped = true;
    clearTimeout(this.#timer);
  }

  #allow(stepMs: number): void {
    const { timeoutMs, onStep } = this.#timing;
    clearTimeout(this.#timer);
    const leftMs = this.#beganAtMs + timeoutMs - this.#stepBeganAtMs;
    this.#timer = setTimeout(this.#onTimeout, Math.max(stepMs, leftMs));
    onStep(this.#stepBeganAtMs + stepMs);
  }
}

import type { Clock, Timer } from "./clock.ts";

/** A timer that is this late means that the process did not run: stopped, swapped out or starved. */
const STALL_MS = 50;
/** Allows for rounding errors when fractions of milliseconds are added up, so that no tick comes a timer late. */
const ROUNDING_MS = 1e-6;

/**
 * Turns a monotonic clock into ticks for the core.
 *
 * The time of a stall says nothing about the other servers, because their messages were waiting in the sockets of this
 * one. So it does not count: the event loop reads the messages before the next tick (E11). If every timer is late, every
 * second one counts as one tick, so that a slow process still gets ticks.
 */
export class Ticker {
  readonly #clock: Clock;
  readonly #tickMs: number;
  readonly #onTick: () => void;
  readonly #onStall: () => void;
  #timer: Timer | null = null;
  /** The time up to which ticks were counted. */
  #countedMs = 0;
  #stalledLast = false;

  /** Calls `onStall` after each stall. */
  constructor(clock: Clock, tickMs: number, onTick: () => void, onStall: () => void) {
    this.#clock = clock;
    this.#tickMs = tickMs;
    this.#onTick = onTick;
    this.#onStall = onStall;
  }

  start(): void {
    this.#countedMs = this.#clock.nowMs();
    this.#setTimer();
  }

  stop(): void {
    this.#timer?.cancel();
    this.#timer = null;
  }

  #setTimer(): void {
    const dueMs = this.#countedMs + this.#tickMs;
    this.#timer = this.#clock.setTimer(Math.max(0, dueMs - this.#clock.nowMs()), () => this.#fire());
  }

  #fire(): void {
    const nowMs = this.#clock.nowMs();
    const elapsedMs = nowMs - this.#countedMs + ROUNDING_MS;
    const ticks = Math.floor(elapsedMs / this.#tickMs);
    const isStall = elapsedMs >= this.#tickMs + STALL_MS;
    const counted = isStall ? Number(this.#stalledLast) : ticks;
    this.#countedMs = isStall ? nowMs : this.#countedMs + ticks * this.#tickMs;
    this.#stalledLast = isStall && !this.#stalledLast;
    this.#timer = null;
    this.#setTimer();
    if (isStall) this.#onStall();
    for (let i = 0; i < counted; i += 1) this.#onTick();
  }
}

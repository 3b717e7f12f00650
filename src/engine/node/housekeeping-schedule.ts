/**
 * Decides which turns of a node run housekeeping: answering reads, taking snapshots, freeing space, and other work that
 * follows a state change. Most turns only pass messages and entries on, and skip it.
 *
 * Some housekeeping depends on time or on other members, so it also runs periodically: often when busy, and seldom when
 * idle.
 */
import { MAX_BEHIND_MS } from "./linearizable-reads.ts";

/** A node is idle after this long without work. All pending reads have timed out by then. */
const IDLE_AFTER_MS = MAX_BEHIND_MS + 300;
const BUSY_INTERVAL_MS = 100;
const IDLE_INTERVAL_MS = 1000;

export class HousekeepingSchedule {
  /** Whether the next turn runs housekeeping. */
  isDue = false;
  /** Whether the last turn ran housekeeping. */
  ranLastTurn = false;
  readonly #tickMs: number;
  readonly #onBusy: () => void;
  #sinceWorkMs = 0;
  #sinceDoneMs = 0;

  /** Calls `onBusy` when the node is no longer idle. */
  constructor(tickMs: number, onBusy: () => void) {
    this.#tickMs = tickMs;
    this.#onBusy = onBusy;
  }

  get isIdle(): boolean {
    return this.#sinceWorkMs >= IDLE_AFTER_MS;
  }

  /** Called when the node has more to do than heartbeats. */
  recordActivity(): void {
    const wasIdle = this.isIdle;
    this.#sinceWorkMs = 0;
    if (wasIdle) this.#onBusy();
  }

  done(): void {
    this.ranLastTurn = true;
    this.#sinceDoneMs = 0;
  }

  /** Advances the timers, and returns whether housekeeping is due. */
  tick(): boolean {
    this.#sinceWorkMs += this.#tickMs;
    this.#sinceDoneMs += this.#tickMs;
    this.isDue ||= this.#sinceDoneMs >= (this.isIdle ? IDLE_INTERVAL_MS : BUSY_INTERVAL_MS);
    return this.isDue;
  }
}

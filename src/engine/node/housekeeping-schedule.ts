/**
 * Decides which turns of a node run housekeeping: answering reads, taking snapshots, freeing space, and other work that
 * follows a state change. Most turns only move messages and entries, and need no housekeeping.
 *
 * Some housekeeping depends on time or on other members, so it also runs periodically: often when busy, and seldom when
 * idle.
 */
import { READ_APPLY_TIMEOUT_MS } from "./linearizable-reads.ts";

/** A node is idle after this long without work. The time exceeds the read timeout, so an idle node has no pending reads. */
const IDLE_AFTER_MS = READ_APPLY_TIMEOUT_MS + 300;
const RUN_INTERVAL_WHEN_BUSY_MS = 100;
const RUN_INTERVAL_WHEN_IDLE_MS = 1000;

export class HousekeepingSchedule {
  /** Whether the next turn runs housekeeping. */
  isDue = false;
  /** Whether the last turn ran housekeeping. */
  ranLastTurn = false;
  readonly #tickMs: number;
  readonly #onActivityResumed: () => void;
  #sinceLastActivityMs = 0;
  #sinceLastRunMs = 0;

  /** `onBusy` will be called each time an idle node becomes active again. */
  constructor(tickMs: number, onBusy: () => void) {
    this.#tickMs = tickMs;
    this.#onActivityResumed = onBusy;
  }

  get isIdle(): boolean {
    return this.#sinceLastActivityMs >= IDLE_AFTER_MS;
  }

  /** Called when the node has more to do than heartbeats. */
  recordActivity(): void {
    const wasIdle = this.isIdle;
    this.#sinceLastActivityMs = 0;
    if (wasIdle) this.#onActivityResumed();
  }

  recordRun(): void {
    this.ranLastTurn = true;
    this.#sinceLastRunMs = 0;
  }

  /** Advances the timers, and returns whether housekeeping is due. */
  tickAndCheckIfDue(): boolean {
    this.#sinceLastActivityMs += this.#tickMs;
    this.#sinceLastRunMs += this.#tickMs;
    this.isDue ||=
      this.#sinceLastRunMs >= (this.isIdle ? RUN_INTERVAL_WHEN_IDLE_MS : RUN_INTERVAL_WHEN_BUSY_MS);
    return this.isDue;
  }
}

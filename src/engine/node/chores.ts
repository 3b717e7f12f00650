/**
 * Decides which turns of a node do its chores: answering reads, snapshots, freeing space, and whatever else follows from a change of
 * the state. Most turns only pass messages and entries on, which changes nothing that chores depend on.
 *
 * Some chores also depend on the time, or on other members. So they are repeated: often after the last work, and seldom when idle.
 */
import { MAX_BEHIND_MS } from "./linearizable-reads.ts";

/** A node is idle after so long without work. By then, no read waits any more. */
const IDLE_AFTER_MS = MAX_BEHIND_MS + 300;
const REPEAT_MS = 100;
const IDLE_REPEAT_MS = 1000;

export class Chores {
  /** Whether the next turn does them. */
  areDue = false;
  /** Whether the last turn has done them. */
  wereDone = false;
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
  worked(): void {
    const wasIdle = this.isIdle;
    this.#sinceWorkMs = 0;
    if (wasIdle) this.#onBusy();
  }

  done(): void {
    this.wereDone = true;
    this.#sinceDoneMs = 0;
  }

  /** Returns whether they are due. */
  tick(): boolean {
    this.#sinceWorkMs += this.#tickMs;
    this.#sinceDoneMs += this.#tickMs;
    this.areDue ||= this.#sinceDoneMs >= (this.isIdle ? IDLE_REPEAT_MS : REPEAT_MS);
    return this.areDue;
  }
}

import type { Clock, Timer } from "../../base/clock.ts";
import type { Timeline } from "./timeline.ts";

/** How long a turn of the event loop takes. */
const TURN_US = 20;

/**
 * One process of a server, from its start to its death. Everything that runs in the process is called from here, so a
 * dead process does nothing, and a paused one (SIGSTOP) queues its work. After a pause, timers run before the messages
 * that arrived meanwhile: a real event loop may choose this order, and it is the harder one for an election.
 */
export class SimProcess implements Clock {
  /** Returns the extra virtual time that the current event loop turn takes, to simulate CPU load. */
  busyUs: () => number = () => 0;
  onTimer: () => void = () => {};
  readonly #timeline: Timeline;
  readonly #clockRate: number;
  readonly #onRan: () => void;
  #alive = true;
  #paused = false;
  #blockedUntilUs = 0;
  #queuedTimers: (() => void)[] = [];
  #queuedInput: (() => void)[] = [];

  /** `rate` is the speed of the clock; 1 is exact. `onRan` is called after each action that ran in the process. */
  constructor(timeline: Timeline, rate: number, onRan: () => void) {
    this.#timeline = timeline;
    this.#clockRate = rate;
    this.#onRan = onRan;
  }

  get paused(): boolean {
    return this.#paused;
  }

  get isBlocked(): boolean {
    return this.#blockedUs > 0;
  }

  /** Blocks the process for `durationUs`, as a synchronous read does. Nothing else runs in it meanwhile. */
  block(durationUs: number): void {
    this.#blockedUntilUs = this.#timeline.nowUs + this.#blockedUs + durationUs;
  }

  /** The virtual time that remains until the process's blocking operation ends. */
  get #blockedUs(): number {
    return Math.max(0, this.#blockedUntilUs - this.#timeline.nowUs);
  }

  nowMs(): number {
    return ((this.#timeline.nowUs + this.#blockedUs) / 1000) * this.#clockRate;
  }

  setTimer(delayMs: number, action: () => void): Timer {
    let pending: (() => void) | null = action;
    const run = (): void => pending?.();
    this.#timeline.schedule(this.#blockedUs + (delayMs * 1000) / this.#clockRate, () => {
      // Return early for a cancelled timer, as most timeouts are. That saves running the invariant checks.
      if (pending === null) return;
      this.onTimer();
      this.#runOrQueue(run, this.#queuedTimers);
    });
    return { cancel: () => (pending = null) };
  }

  defer(action: () => void): void {
    this.input(this.#blockedUs + TURN_US + this.busyUs(), action);
  }

  /** Runs `action` in the process after `delayUs`: a message arrives, or a disk operation ends. */
  input(delayUs: number, action: () => void): void {
    this.#timeline.schedule(delayUs, () => this.#runOrQueue(action, this.#queuedInput));
  }

  pause(): void {
    this.#paused = true;
  }

  resume(): void {
    this.#paused = false;
    const queued = [...this.#queuedTimers, ...this.#queuedInput];
    this.#queuedTimers = [];
    this.#queuedInput = [];
    // Each action is an event of its own, so that the checks run after each.
    for (const action of queued) this.input(0, action);
  }

  kill(): void {
    this.#alive = false;
  }

  #runOrQueue(action: () => void, queue: (() => void)[]): void {
    if (!this.#alive) return;
    if (this.isBlocked) {
      this.#timeline.schedule(this.#blockedUs, () => this.#runOrQueue(action, queue));
      return;
    }
    if (this.#paused) {
      queue.push(action);
      return;
    }
    action();
    this.#onRan();
  }
}

import type { Clock, Timer } from "../../base/clock.ts";
import type { Timeline } from "./timeline.ts";

/** How long a turn of the event loop takes. */
const EVENT_LOOP_TURN_US = 20;

/**
 * One process of a server, from its start to its death. Everything that runs in the process is called from here, so a
 * dead process does nothing, and a paused one (SIGSTOP) queues its work. After a pause, timers run before the messages
 * that arrived meanwhile: a real event loop may choose this order, and it is the harder one for an election.
 */
export class SimProcess implements Clock {
  /** Returns the extra virtual time that the current event loop turn takes, to simulate CPU load. */
  extraTurnDelayUs: () => number = () => 0;
  onTimer: () => void = () => {};
  readonly #timeline: Timeline;
  readonly #clockRate: number;
  readonly #afterAction: () => void;
  #isAlive = true;
  #isPaused = false;
  #blockedUntilUs = 0;
  #queuedTimers: (() => void)[] = [];
  #queuedInput: (() => void)[] = [];

  /** `rate` is the speed of the clock; 1 is exact. `onRan` is called after each action that ran in the process. */
  constructor(timeline: Timeline, rate: number, onRan: () => void) {
    this.#timeline = timeline;
    this.#clockRate = rate;
    this.#afterAction = onRan;
  }

  get isPaused(): boolean {
    return this.#isPaused;
  }

  get isBlocked(): boolean {
    return this.#remainingBlockedUs > 0;
  }

  /** Blocks the process for `durationUs`, as a synchronous read does. Nothing else runs in it meanwhile. */
  block(durationUs: number): void {
    this.#blockedUntilUs = this.#timeline.nowUs + this.#remainingBlockedUs + durationUs;
  }

  /** The virtual time that remains until the process's blocking operation ends. */
  get #remainingBlockedUs(): number {
    return Math.max(0, this.#blockedUntilUs - this.#timeline.nowUs);
  }

  nowMs(): number {
    return ((this.#timeline.nowUs + this.#remainingBlockedUs) / 1000) * this.#clockRate;
  }

  setTimer(delayMs: number, action: () => void): Timer {
    let pending: (() => void) | null = action;
    const run = (): void => pending?.();
    this.#timeline.schedule(this.#remainingBlockedUs + (delayMs * 1000) / this.#clockRate, () => {
      // Return early for a cancelled timer, as most timeouts are. That saves running the invariant checks.
      if (pending === null) return;
      this.onTimer();
      this.#runOrQueue(run, this.#queuedTimers);
    });
    return { cancel: () => (pending = null) };
  }

  defer(action: () => void): void {
    this.scheduleInput(this.#remainingBlockedUs + EVENT_LOOP_TURN_US + this.extraTurnDelayUs(), action);
  }

  /** Runs `action` in the process after `delayUs`: a message arrives, or a disk operation ends. */
  scheduleInput(delayUs: number, action: () => void): void {
    this.#timeline.schedule(delayUs, () => this.#runOrQueue(action, this.#queuedInput));
  }

  pause(): void {
    this.#isPaused = true;
  }

  resume(): void {
    this.#isPaused = false;
    const queued = [...this.#queuedTimers, ...this.#queuedInput];
    this.#queuedTimers = [];
    this.#queuedInput = [];
    // Each action is an event of its own, so that the checks run after each.
    for (const action of queued) this.scheduleInput(0, action);
  }

  kill(): void {
    this.#isAlive = false;
  }

  #runOrQueue(action: () => void, queue: (() => void)[]): void {
    if (!this.#isAlive) return;
    if (this.isBlocked) {
      this.#timeline.schedule(this.#remainingBlockedUs, () => this.#runOrQueue(action, queue));
      return;
    }
    if (this.#isPaused) {
      queue.push(action);
      return;
    }
    action();
    this.#afterAction();
  }
}

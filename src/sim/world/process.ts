import type { Clock, Timer } from "../../base/clock.ts";
import type { Timeline } from "./timeline.ts";

/** How long a turn of the event loop takes. */
const EVENT_LOOP_TURN_US = 20;
/**
 * Work takes no virtual time, so a loop that polls until its time slice is over would never end. After this many reads
 * of the clock in one callback, each further read takes `BUSY_CLOCK_READ_US`.
 */
const MAX_FREE_CLOCK_READS = 2000;
const BUSY_CLOCK_READ_US = 500;

/**
 * The event loop and clock of one simulated server process. A killed process runs nothing, and a paused process
 * (SIGSTOP) queues its work.
 *
 * After a pause, expired timers run before queued messages, as they can in a real event loop. This order is the harder
 * test for Raft: an election timeout fires even though a heartbeat is waiting in the queue.
 */
export class SimProcess implements Clock {
  /** Returns the extra virtual time that the current event loop turn takes, to simulate CPU load. */
  extraTurnDelayUs: () => number = () => 0;
  onTimerFired: () => void = () => {};
  readonly #timeline: Timeline;
  readonly #clockRate: number;
  readonly #onCallbackRan: () => void;
  #isAlive = true;
  #isPaused = false;
  #blockedUntilUs = 0;
  #clockReadsInCallback = -Infinity;
  #lastDeferredDueUs = 0;
  readonly #queuedTimers: (() => void)[] = [];
  readonly #queuedInput: (() => void)[] = [];

  /** `rate` is the speed of the clock; 1 is exact. `onRan` is called after each action that ran in the process. */
  constructor(timeline: Timeline, rate: number, onRan: () => void) {
    this.#timeline = timeline;
    this.#clockRate = rate;
    this.#onCallbackRan = onRan;
  }

  get isAlive(): boolean {
    return this.#isAlive;
  }

  get isPaused(): boolean {
    return this.#isPaused;
  }

  get isEventLoopBlocked(): boolean {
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
    if ((this.#clockReadsInCallback += 1) > MAX_FREE_CLOCK_READS) this.block(BUSY_CLOCK_READ_US);
    return ((this.#timeline.nowUs + this.#remainingBlockedUs) / 1000) * this.#clockRate;
  }

  setTimer(delayMs: number, action: () => void): Timer {
    let pending: (() => void) | null = action;
    const run = (): void => pending?.();
    this.#timeline.schedule(this.#remainingBlockedUs + (delayMs * 1000) / this.#clockRate, () => {
      // Most timers are cancelled. Return early for them, because even an empty action would trigger the invariant
      // checks.
      if (pending === null) return;
      this.onTimerFired();
      this.#runOrQueue(run, this.#queuedTimers);
    });
    return { cancel: () => (pending = null) };
  }

  /** Deferred actions run in the order of the calls, as with `setImmediate`. */
  defer(action: () => void): void {
    const { nowUs } = this.#timeline;
    const dueUs = nowUs + this.#remainingBlockedUs + EVENT_LOOP_TURN_US + this.extraTurnDelayUs();
    this.#lastDeferredDueUs = Math.max(this.#lastDeferredDueUs, dueUs);
    this.scheduleIoCallback(this.#lastDeferredDueUs - nowUs, action);
  }

  /** Runs `action` in this process after `delayUs`, as an I/O event such as an incoming message or a completed disk operation. */
  scheduleIoCallback(delayUs: number, action: () => void): void {
    this.#timeline.schedule(delayUs, () => this.handleIo(action));
  }

  /** Runs `action` as an I/O event of this process: at once, unless the process is paused or blocked. */
  handleIo(action: () => void): void {
    this.#runOrQueue(action, this.#queuedInput);
  }

  /** Runs `action` at once, as code of this process. */
  run<T>(action: () => T): T {
    return action();
  }

  pause(): void {
    this.#isPaused = true;
  }

  resume(): void {
    this.#isPaused = false;
    const queued = [...this.#queuedTimers.splice(0), ...this.#queuedInput.splice(0)];
    // Schedule each action as a separate event, so that the invariant checks run between actions.
    for (const action of queued) this.scheduleIoCallback(0, action);
  }

  kill(): void {
    this.#isAlive = false;
  }

  #runOrQueue(action: () => void, queue: (() => void)[]): void {
    if (!this.#isAlive) return;
    if (this.isEventLoopBlocked) {
      this.#timeline.schedule(this.#remainingBlockedUs, () => this.#runOrQueue(action, queue));
      return;
    }
    if (this.#isPaused) {
      queue.push(action);
      return;
    }
    this.#clockReadsInCallback = 0;
    this.run(action);
    this.#clockReadsInCallback = -Infinity;
    this.#onCallbackRan();
  }
}

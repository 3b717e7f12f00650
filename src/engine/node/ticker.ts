import type { Clock, Timer } from "../../base/clock.ts";

/** If a timer fires this late, the process is assumed to have been paused: suspended, swapped out or starved of CPU. */
const PROCESS_PAUSE_THRESHOLD_MS = 50;
/** The longest time that an idle node sleeps. The driver's periodic checks also run on ticks, so this bounds their delay. */
const MAX_SLEEP_MS = 200;
/** The tolerance for floating-point errors in elapsed time. Without it, a due tick could be left for the next timer. */
const ROUNDING_TOLERANCE_MS = 1e-6;

/**
 * Turns a monotonic clock into ticks for the Raft core.
 *
 * A timer that fires very late means that the process was paused. The paused time produces no ticks, because they could
 * start an election while the leader's messages wait unread in the sockets (rule E11). On a slow process every timer
 * may be that late, so the second of two consecutive late timers does produce one tick.
 *
 * An idle node sleeps through ticks on which nothing would happen, and runs them all when it wakes.
 */
export class Ticker {
  /** Called when the timer fires, with the time since it last did, and how long the event loop seems to have been held. */
  onTimerFired: (elapsedMs: number, heldMs: number) => void = () => {};
  readonly #clock: Clock;
  readonly #tickMs: number;
  readonly #onTick: () => void;
  readonly #onProcessPause: () => void;
  readonly #computeTicksToSleep: (lateTicks: number) => number;
  #timer: Timer | null = null;
  /** The length of the current sleep, in ticks. */
  #plannedSleepTicks = 1;
  /** The time up to which ticks were counted. */
  #tickedUntilMs = 0;
  #wasLastTickSkipped = false;
  #dueAtMs = 0;
  #lastFiredAtMs = 0;

  /**
   * `onStall` is called after each pause of the process. `ticksToSleep` returns how many ticks the timer may sleep. Its
   * argument lets it leave a margin: the timer may fire up to `lateTicks` ticks late without that counting as a pause.
   */
  constructor(
    clock: Clock,
    tickMs: number,
    onTick: () => void,
    onStall: () => void,
    ticksToSleep: (lateTicks: number) => number = (): number => 1,
  ) {
    this.#computeTicksToSleep = ticksToSleep;
    this.#clock = clock;
    this.#tickMs = tickMs;
    this.#onTick = onTick;
    this.#onProcessPause = onStall;
  }

  start(): void {
    this.#tickedUntilMs = this.#lastFiredAtMs = this.#clock.nowMs();
    this.#setTimer();
  }

  stop(): void {
    this.#timer?.cancel();
    this.#timer = null;
  }

  /** Whether the timer is set for more than one tick. If so, some ticks may have elapsed without having run yet. */
  get isSleeping(): boolean {
    return this.#plannedSleepTicks > 1;
  }

  /** Runs the ticks that have elapsed during an idle sleep. Call it before handling an input whose effect depends on the time. */
  runTicksSkippedWhileIdle(): void {
    if (this.#timer !== null) this.#runElapsedTicks();
  }

  /** Reschedules the timer, after the result of `ticksToSleep` may have changed. */
  reschedule(): void {
    if (this.#timer !== null) this.#setTimer();
  }

  #setTimer(): void {
    const tickMs = this.#tickMs;
    const nowMs = this.#clock.nowMs();
    const wanted = Math.min(
      this.#computeTicksToSleep(Math.ceil(PROCESS_PAUSE_THRESHOLD_MS / tickMs)),
      MAX_SLEEP_MS / tickMs,
    );
    // Never shorten a sleep to less than the time already slept. If a sleep of 10 ticks were cut to 1 after 6 ticks,
    // the timer would seem to be 5 ticks late, and a late timer is taken for a process pause.
    const slept = Math.min(this.#plannedSleepTicks, Math.ceil((nowMs - this.#tickedUntilMs) / tickMs));
    this.#plannedSleepTicks = Math.floor(Math.max(1, wanted, slept));
    const dueMs = this.#tickedUntilMs + this.#plannedSleepTicks * tickMs;
    this.#dueAtMs = dueMs;
    this.#timer?.cancel();
    this.#timer = this.#clock.setTimer(Math.max(0, dueMs - nowMs), this.#onTimer);
  }

  readonly #onTimer = (): void => {
    const nowMs = this.#clock.nowMs();
    const lateMs = Math.max(0, nowMs - this.#dueAtMs);
    // On average, the loop was already held for half a tick when the timer became due.
    this.onTimerFired(nowMs - this.#lastFiredAtMs, lateMs + Math.min(lateMs, this.#tickMs / 2));
    this.#lastFiredAtMs = nowMs;
    this.#runElapsedTicks();
    this.reschedule();
  };

  #runElapsedTicks(): void {
    const nowMs = this.#clock.nowMs();
    const elapsedMs = nowMs - this.#tickedUntilMs + ROUNDING_TOLERANCE_MS;
    const ticks = Math.floor(elapsedMs / this.#tickMs);
    const isStall = elapsedMs >= this.#plannedSleepTicks * this.#tickMs + PROCESS_PAUSE_THRESHOLD_MS;
    const counted = isStall ? Number(this.#wasLastTickSkipped) : ticks;
    this.#tickedUntilMs = isStall ? nowMs : this.#tickedUntilMs + ticks * this.#tickMs;
    this.#wasLastTickSkipped = isStall && !this.#wasLastTickSkipped;
    this.#plannedSleepTicks = 1;
    if (isStall) this.#onProcessPause();
    for (let i = 0; i < counted; i += 1) this.#onTick();
  }
}

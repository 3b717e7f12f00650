import { binarySearchFirst } from "../../../base/bisect.ts";

/** How long queued tasks may run in one turn of the event loop. */
const TIME_SLICE_MS = 5;

/** The pause after bulk work (`pauseAfterBulkWork`) lasts at most this many turns of the event loop, and at most about MAX_PAUSE_AFTER_BULK_MS. */
const MAX_TURNS_PAUSED_AFTER_BULK = 3;
const MAX_PAUSE_AFTER_BULK_MS = 1;

/**
 * Queued tasks are paused after bulk work only if they have run this many times as long as the event loop's other work.
 * Otherwise a busy event loop could starve them.
 */
const MIN_TASK_TO_LOOP_TIME_RATIO = 2;
/** How many recent gaps between runs of tasks are kept. The shortest gap estimates the time of the event loop's other work. */
const SLICE_GAP_SAMPLE_COUNT = 12;

export interface Task {
  run(): void;
}

/** Abstracts time and the event loop, so that the simulator can replace them. */
export interface TurnClock {
  nowMs(): number;
  setTimer(delayMs: number, action: () => void): { cancel(): void };
  /** Calls `action` in the next turn of the event loop. */
  defer(action: () => void): void;
}

const EVENT_LOOP_CLOCK: TurnClock = {
  nowMs: () => performance.now(),
  setTimer(delayMs, action) {
    const timer = setTimeout(action, delayMs);
    return { cancel: () => clearTimeout(timer) };
  },
  defer: (action) => void setImmediate(action),
};

/** The queued tasks of one owner, such as a connection. */
interface OwnerQueue {
  readonly tasks: Task[];
  /**
   * How long the owner's tasks have run. When an idle owner becomes active, this value is raised to the level of the
   * active owners, so that it cannot monopolize the scheduler.
   */
  virtualRuntimeMs: number;
}

/**
 * A fair scheduler that runs tasks for a few milliseconds in each turn of the event loop. Between turns the process
 * reads its sockets and runs its timers, so a burst of requests cannot delay everything else.
 *
 * The tasks of one owner, such as a connection, run in order. The owner that has used the least time runs next.
 *
 * Example: A has queued 1,000 tasks of 1 ms, of which five run per turn. When B adds one task, it runs first in the
 * next turn, instead of a second later.
 */
export class TurnQueue {
  readonly clock: TurnClock;
  readonly #queuesByOwner = new WeakMap<object, OwnerQueue>();
  /** The per-owner queues that have tasks, sorted so that the owner that has used the least time comes first. */
  readonly #runnableQueues: OwnerQueue[] = [];
  /**
   * The `virtualRuntimeMs` of the owner that was scheduled last. An owner that was idle resumes from this value, so idling earns
   * no credit.
   */
  #virtualTimeMs = 0;
  #runningQueue: OwnerQueue | null = null;
  /** When the time slice for tasks ends in this turn of the event loop, or null if no slice has begun. */
  #sliceEndsAtMs: number | null = null;
  #pauseTurnsLeft = 0;
  /** When tasks ran last. */
  #lastRunAtMs = 0;
  /** The recent gaps between runs of tasks. Only the shortest is used, because on a busy machine most include preemption. */
  readonly #recentSliceGapsMs: number[] = Array.from({ length: SLICE_GAP_SAMPLE_COUNT }, () => 0);
  readonly #runNextTurn = (): void => {
    const pauseMs = this.clock.nowMs() - this.#lastRunAtMs;
    if (this.#pauseTurnsLeft > 0 && pauseMs < MAX_PAUSE_AFTER_BULK_MS) {
      this.#pauseTurnsLeft -= 1;
      return this.clock.defer(this.#runNextTurn);
    }
    this.#pauseTurnsLeft = 0;
    this.#sliceEndsAtMs = null;
    if (this.#runnableQueues.length === 0) return;
    this.#recentSliceGapsMs.shift();
    this.#recentSliceGapsMs.push(pauseMs);
    this.#runTasks();
  };

  constructor(clock: TurnClock = EVENT_LOOP_CLOCK) {
    this.clock = clock;
  }

  /** Whether a task may run at once: no other one is queued, and there is time left in this turn. */
  get canRunNow(): boolean {
    return (
      this.#runnableQueues.length === 0 &&
      this.#runningQueue === null &&
      this.clock.nowMs() < this.#ensureSliceDeadlineMs()
    );
  }

  add(task: Task, owner: object = this): void {
    let lane = this.#queuesByOwner.get(owner);
    if (lane === undefined) this.#queuesByOwner.set(owner, (lane = { tasks: [], virtualRuntimeMs: 0 }));
    lane.tasks.push(task);
    if (lane.tasks.length === 1 && lane !== this.#runningQueue) this.#makeRunnable(lane);
    this.#ensureSliceDeadlineMs();
  }

  /**
   * Pauses queued tasks for a few turns of the event loop, or until other work has taken MAX_PAUSE_AFTER_BULK_MS. A small write
   * needs two or three turns at each server. Without the pause, bulk work would delay the write in every one of those
   * turns.
   */
  pauseAfterBulkWork(): void {
    const startMs = this.#ensureSliceDeadlineMs() - TIME_SLICE_MS;
    const nowMs = this.clock.nowMs();
    if (nowMs - startMs < MIN_TASK_TO_LOOP_TIME_RATIO * Math.min(...this.#recentSliceGapsMs)) return;
    this.#sliceEndsAtMs = -Infinity;
    this.#pauseTurnsLeft = MAX_TURNS_PAUSED_AFTER_BULK;
    this.#lastRunAtMs = nowMs;
  }

  /** Queues `work`, and settles with its outcome. */
  run<R>(work: () => R, owner: object = this): Promise<R> {
    return new Promise((resolve, reject) => {
      this.add({ run: () => void Promise.try(work).then(resolve, reject) }, owner);
    });
  }

  #makeRunnable(lane: OwnerQueue): void {
    const due = this.#runnableQueues;
    lane.virtualRuntimeMs = Math.max(lane.virtualRuntimeMs, this.#virtualTimeMs);
    const place = binarySearchFirst(
      0,
      due.length,
      (at) => (due[at]?.virtualRuntimeMs ?? 0) > lane.virtualRuntimeMs,
    );
    due.splice(place, 0, lane);
  }

  /**
   * Returns when the current time slice ends. If none has begun, starts one and schedules the next, which runs any
   * remaining tasks.
   */
  #ensureSliceDeadlineMs(): number {
    if (this.#sliceEndsAtMs === null) {
      this.#sliceEndsAtMs = this.clock.nowMs() + TIME_SLICE_MS;
      this.clock.defer(this.#runNextTurn);
    }
    return this.#sliceEndsAtMs;
  }

  #runTasks(): void {
    for (let nowMs = this.clock.nowMs(); nowMs < this.#ensureSliceDeadlineMs();) {
      const lane = this.#runnableQueues.shift();
      if (lane === undefined) return;
      this.#virtualTimeMs = lane.virtualRuntimeMs;
      this.#runningQueue = lane;
      lane.tasks.shift()?.run();
      this.#runningQueue = null;
      const startMs = nowMs;
      nowMs = this.clock.nowMs();
      this.#lastRunAtMs = nowMs;
      lane.virtualRuntimeMs += nowMs - startMs;
      if (lane.tasks.length > 0) this.#makeRunnable(lane);
    }
  }
}

let turnWaitersTail = Promise.resolve();

/**
 * Lets one waiting caller continue per turn of the event loop. This throttles asynchronous work, which a TurnQueue
 * cannot time.
 */
export function waitForOwnEventLoopTurn(): Promise<void> {
  turnWaitersTail = turnWaitersTail.then(() => new Promise((resolve) => setImmediate(resolve)));
  return turnWaitersTail;
}

import { declarePendingWork } from "../../../base/process/pending-work.ts";
import { binarySearchFirst } from "../../../base/bisect.ts";
import type { Clock } from "../../../base/clock.ts";
import { ProcessLocal } from "../../../base/process/process-local.ts";

/** How long queued tasks may run in one turn of the event loop. */
const TIME_SLICE_MS = 5;

/** After a large send, `pauseAfterBulkWork` pauses the queued tasks until either of these two limits is reached. */
const MAX_IDLE_TURNS_AFTER_BULK_WORK = 3;
const MAX_IDLE_MS_AFTER_BULK_WORK = 1;

/**
 * Tasks run in time slices, and the event loop does its other work in the gaps between them. `pauseAfterBulkWork` ends
 * a slice early, which could starve the tasks if the gaps are long. So a slice must first reach a minimum length: the
 * length of a gap multiplied by this ratio. Example: with gaps of 0.5 ms, the minimum is 1 ms.
 */
const MIN_SLICE_TO_GAP_RATIO_FOR_PAUSE = 2;
const GAPS_BETWEEN_SLICES_TO_REMEMBER = 12;

export interface Task {
  run(): void;
}

const EVENT_LOOP_CLOCK: Clock = {
  nowMs: () => performance.now(),
  setTimer(delayMs, action) {
    const timer = setTimeout(action, delayMs);
    return { cancel: () => clearTimeout(timer) };
  },
  defer: (action) => void setImmediate(action),
};

/** The queued tasks of one owner, such as a connection. */
interface TasksOfOneOwner {
  readonly tasks: Task[];
  /**
   * How long the owner's tasks have run. When an idle owner becomes active, this value is raised to the level of the
   * active owners. Otherwise that owner would monopolize the scheduler until it had caught up with them.
   */
  virtualRuntimeMs: number;
}

/**
 * A fair scheduler that runs tasks for a few milliseconds in each turn of the event loop. Between turns the process
 * reads its sockets and runs its timers, so a burst of requests cannot delay everything else.
 *
 * The tasks of one owner, such as a connection, run in order. The owner that has used the least time runs next.
 *
 * Example: A has queued 1,000 tasks of 1 ms, of which five run per turn. B adds one task. B's task runs at the start of
 * the next turn, and does not wait 1,000 ms for A's tasks.
 */
export class FairScheduler {
  readonly clock: Clock;
  readonly #queuesByOwner = new WeakMap<object, TasksOfOneOwner>();
  /** The per-owner queues that have tasks, sorted so that the owner that has used the least time comes first. */
  readonly #runnableQueues: TasksOfOneOwner[] = [];
  /**
   * The `virtualRuntimeMs` of the owner that was scheduled last. When an idle owner adds a task, its `virtualRuntimeMs`
   * is raised to at least this value. So an owner cannot save up time by being idle.
   */
  #minVirtualRuntimeMs = 0;
  #runningQueue: TasksOfOneOwner | null = null;
  /** When the time slice for tasks ends in this turn of the event loop, or null if no slice has begun. */
  #sliceEndsAtMs: number | null = null;
  #idleTurnsLeftAfterBulkWork = 0;
  /** When the most recent task ended, or when `pauseAfterBulkWork` ended the time slice. */
  #lastRunAtMs = 0;
  /**
   * Between two time slices, the event loop does its other work. The shortest recent gap serves as the estimate of how
   * long that work takes, because longer gaps often include time in which this process was preempted.
   */
  readonly #recentGapsBetweenTimeSlicesMs: number[] = Array.from(
    { length: GAPS_BETWEEN_SLICES_TO_REMEMBER },
    () => 0,
  );
  readonly #runNextTurn = (): void => {
    const pauseMs = this.clock.nowMs() - this.#lastRunAtMs;
    if (this.#idleTurnsLeftAfterBulkWork > 0 && pauseMs < MAX_IDLE_MS_AFTER_BULK_WORK) {
      this.#idleTurnsLeftAfterBulkWork -= 1;
      return this.clock.defer(this.#runNextTurn);
    }
    this.#idleTurnsLeftAfterBulkWork = 0;
    this.#sliceEndsAtMs = null;
    if (this.#runnableQueues.length === 0) return;
    this.#recentGapsBetweenTimeSlicesMs.shift();
    this.#recentGapsBetweenTimeSlicesMs.push(pauseMs);
    this.#runTasks();
  };

  constructor(clock: Clock = EVENT_LOOP_CLOCK) {
    this.clock = clock;
    declarePendingWork("queues of tasks that wait for a turn", () => this.#runnableQueues.length);
  }

  /** Whether a task may run at once: no other one is queued, and there is time left in this turn. */
  get canRunNow(): boolean {
    return (
      this.#runnableQueues.length === 0 &&
      this.#runningQueue === null &&
      this.clock.nowMs() < this.#ensureSliceAndGetDeadlineMs()
    );
  }

  add(task: Task, owner: object = this): void {
    let lane = this.#queuesByOwner.get(owner);
    if (lane === undefined) this.#queuesByOwner.set(owner, (lane = { tasks: [], virtualRuntimeMs: 0 }));
    lane.tasks.push(task);
    if (lane.tasks.length === 1 && lane !== this.#runningQueue) this.#makeRunnable(lane);
    this.#ensureSliceAndGetDeadlineMs();
  }

  /**
   * Called after a large send, to give small requests priority. Runs no queued tasks for the next few turns of the
   * event loop, or until MAX_IDLE_MS_AFTER_BULK_WORK has passed.
   *
   * A small Put needs two or three turns at each server. Without the pause, it would wait for another large send in
   * every one of those turns.
   */
  pauseAfterBulkWork(): void {
    const startMs = this.#ensureSliceAndGetDeadlineMs() - TIME_SLICE_MS;
    const nowMs = this.clock.nowMs();
    if (nowMs - startMs < MIN_SLICE_TO_GAP_RATIO_FOR_PAUSE * Math.min(...this.#recentGapsBetweenTimeSlicesMs))
      return;
    this.#sliceEndsAtMs = -Infinity;
    this.#idleTurnsLeftAfterBulkWork = MAX_IDLE_TURNS_AFTER_BULK_WORK;
    this.#lastRunAtMs = nowMs;
  }

  /** Queues `work`, and settles with its outcome. */
  run<R>(work: () => R, owner: object = this): Promise<R> {
    return new Promise((resolve, reject) => {
      this.add({ run: () => void Promise.try(work).then(resolve, reject) }, owner);
    });
  }

  #makeRunnable(lane: TasksOfOneOwner): void {
    const due = this.#runnableQueues;
    lane.virtualRuntimeMs = Math.max(lane.virtualRuntimeMs, this.#minVirtualRuntimeMs);
    const place = binarySearchFirst(
      0,
      due.length,
      (at) => (due[at]?.virtualRuntimeMs ?? 0) > lane.virtualRuntimeMs,
    );
    due.splice(place, 0, lane);
  }

  /**
   * Returns the time at which the current time slice ends. If no slice has begun, starts one now, and schedules any
   * remaining tasks for the next turn of the event loop.
   */
  #ensureSliceAndGetDeadlineMs(): number {
    if (this.#sliceEndsAtMs === null) {
      this.#sliceEndsAtMs = this.clock.nowMs() + TIME_SLICE_MS;
      this.clock.defer(this.#runNextTurn);
    }
    return this.#sliceEndsAtMs;
  }

  #runTasks(): void {
    for (let nowMs = this.clock.nowMs(); nowMs < this.#ensureSliceAndGetDeadlineMs();) {
      const lane = this.#runnableQueues.shift();
      if (lane === undefined) return;
      this.#minVirtualRuntimeMs = lane.virtualRuntimeMs;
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

/**
 * Over how many turns of the event loop the waiting work of each kind is spread. Refused clients must not wait long: they
 * would time out and connect again, faster than they are answered.
 */
const MAX_TURNS_AHEAD = { page: Infinity, refusal: 16 };

type ThrottledWork = keyof typeof MAX_TURNS_AHEAD;

interface ComingTurn {
  readonly hasBegun: Promise<void>;
  callerCount: number;
}

/** Each kind of work has its own turns, so that a scrape of the metrics does not wait for a crowd of refused clients. */
const comingTurns = new ProcessLocal<Record<ThrottledWork, ComingTurn[]>>(() => ({ page: [], refusal: [] }));

/**
 * Waits for a turn of the event loop that no other caller has, or else for the least crowded one. Use it to throttle
 * asynchronous work, whose running time a FairScheduler cannot measure.
 */
export function waitForEventLoopTurn(kind: ThrottledWork): Promise<void> {
  const turns = comingTurns.get()[kind];
  const turn =
    turns.length < MAX_TURNS_AHEAD[kind]
      ? appendTurn(turns)
      : turns.reduce((best, each) => (each.callerCount < best.callerCount ? each : best));
  turn.callerCount += 1;
  return turn.hasBegun;
}

function appendTurn(turns: ComingTurn[]): ComingTurn {
  const previous = turns.at(-1)?.hasBegun ?? Promise.resolve();
  const hasBegun = previous
    .then(() => new Promise((resolve) => setImmediate(resolve)))
    .then(() => void turns.shift());
  const turn = { hasBegun, callerCount: 0 };
  turns.push(turn);
  return turn;
}

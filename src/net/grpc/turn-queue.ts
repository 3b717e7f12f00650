/** How long queued tasks may run in one turn of the event loop. */
const TURN_MS = 5;

export interface Task {
  run(): void;
}

/**
 * Runs tasks in order, for a few milliseconds in each turn of the event loop. Between turns the process reads its
 * sockets and runs its timers. Without a limit, requests that arrive together would delay everything else until all of
 * them are served.
 */
export class TurnQueue {
  #tasks: Task[] = [];
  /** When the time for tasks in this turn is over; null: no task has run in it. */
  #endsAtMs: number | null = null;
  readonly #nextTurn = (): void => {
    this.#endsAtMs = null;
    if (this.#tasks.length > 0) this.#runTasks();
  };

  /** Whether a task may run at once: no other one is queued, and there is time left in this turn. */
  get hasTime(): boolean {
    return this.#tasks.length === 0 && performance.now() < this.#turnEndsAtMs();
  }

  add(task: Task): void {
    this.#tasks.push(task);
    this.#turnEndsAtMs();
  }

  /** Queues `work`, and settles with its outcome. */
  run<R>(work: () => R): Promise<R> {
    return new Promise((resolve, reject) => {
      this.add({ run: () => void Promise.try(work).then(resolve, reject) });
    });
  }

  /** Starts a turn if there is none, so that tasks which do not run in this one run in the next. */
  #turnEndsAtMs(): number {
    if (this.#endsAtMs === null) {
      this.#endsAtMs = performance.now() + TURN_MS;
      setImmediate(this.#nextTurn);
    }
    return this.#endsAtMs;
  }

  #runTasks(): void {
    let done = 0;
    while (done < this.#tasks.length && performance.now() < this.#turnEndsAtMs()) this.#tasks[done++]?.run();
    this.#tasks.splice(0, done);
  }
}

let lastTurn = Promise.resolve();

/** Resolves for one caller in each turn of the event loop. It is for asynchronous work, whose time a TurnQueue cannot measure. */
export function ownTurn(): Promise<void> {
  lastTurn = lastTurn.then(() => new Promise((resolve) => setImmediate(resolve)));
  return lastTurn;
}

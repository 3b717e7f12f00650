/**
 * Chaos, torture, outages and upgrade bring their faults and their kinds of calls. This folder runs their clients, and
 * judges what these have seen.
 *
 * - `load.ts`: runs clients until they are stopped
 * - `ledger.ts`: for keys with one writer at a time: records each write as acknowledged, unknown or failed, and finds
 *   lost writes, invented values and stale reads
 * - `history.ts`: for keys that clients compete for: records each call with its times
 * - `watcher.ts`: watches one member through restarts, and checks its headers and the order of its events
 * - `verdict.ts`: judges whether a history is linearizable, and whether members have the same keys and events
 *
 * A torture test passes its setup and its round to `tortureTest`, which adds the writers and the last audit. Outages
 * take only the lost writes from the ledger, and compare them with etcd's (../outages/verdict.ts).
 */

/** The clients of a test, from their start until their last call has ended. A client that rejects fails the test. */
export class Load {
  readonly #stopping = new AbortController();
  readonly #running = new Set<Promise<unknown>>();
  /** Aborts when `stop` is called. */
  readonly signal = this.#stopping.signal;

  /** Starts a client, which takes one step after the other. */
  repeat(pauseMs: number, step: () => Promise<unknown>): void {
    this.add(this.#run(pauseMs, step));
  }

  /** Lets `drain` and `stop` wait for a single call. */
  add(call: Promise<unknown>): void {
    const ended: Promise<unknown> = call.then(() => this.#running.delete(ended));
    this.#running.add(ended);
  }

  /** Resolves when all that runs now has ended. */
  async drain(): Promise<void> {
    await Promise.all(this.#running);
  }

  /** Lets each client end its step, and waits also for the calls that it adds meanwhile. */
  async stop(): Promise<void> {
    this.#stopping.abort();
    while (this.#running.size > 0) await this.drain();
  }

  async #run(pauseMs: number, step: () => Promise<unknown>): Promise<void> {
    while (!this.signal.aborted) {
      await step();
      if (pauseMs > 0) await Bun.sleep(pauseMs);
    }
  }
}

/** Handles each item, and so many at a time. */
export async function inLanes<T>(
  lanes: number,
  items: Iterable<T>,
  handle: (item: T) => Promise<unknown>,
): Promise<void> {
  const left = Iterator.from(items);
  const lane = async (): Promise<void> => {
    for (const item of left) await handle(item);
  };
  await Promise.all(Array.from({ length: lanes }, lane));
}

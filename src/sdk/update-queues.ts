/**
 * Queues the updates of one client by key, because at most one of several concurrent updates could succeed. The queues
 * only save retries: an update is atomic without them.
 *
 * Waits cannot form a cycle. An update joins the queues of all its keys at once, and waits only for earlier updates. An
 * update started inside the callback of another one uses separate queues, one level deeper.
 */
import { AsyncLocalStorage } from "node:async_hooks";
import { withinBudget, type TimeBudget } from "../client-core/budget.ts";

/**
 * How long an update's callback may block updates of the same keys through other views (`kv`, `kv.bytes`, `kv.json()`).
 * Without a limit, a callback that awaits such an update would deadlock. The limit is short enough to leave time for a
 * retry.
 */
const MAX_CALLBACK_MS = 2500;

/** Runs the user's callback of an update. */
type CallFunction = <Result>(change: () => Result | Promise<Result>) => Promise<Result>;

interface QueuedUpdate {
  readonly depth: number;
}

export class UpdateQueues {
  /** For each queue, a promise that resolves when its last update has finished. */
  readonly #queueTails = new Map<string, Promise<unknown>>();
  readonly #open = new Set<QueuedUpdate>();
  readonly #enclosing = new AsyncLocalStorage<QueuedUpdate>();
  #views = 0;

  /**
   * Returns an id for a new view of the store, such as `kv.json()`. Within one view, the updates of a key always run in
   * order, however slow their callbacks are.
   */
  addView(): number {
    return ++this.#views;
  }

  /** Runs `update` once it is first in the queues of all its keys, or when the budget has ended. */
  async runQueued<Result>(
    view: number,
    keys: readonly string[],
    budget: TimeBudget,
    update: (call: CallFunction) => Promise<Result>,
  ): Promise<Result> {
    const outer = this.#enclosing.getStore();
    const turn = { depth: outer !== undefined && this.#open.has(outer) ? outer.depth + 1 : 0 };
    const inClient = this.#enqueue(keys.map((key) => `all/${turn.depth}/${key}`));
    const inView = this.#enqueue(keys.map((key) => `${view}/${turn.depth}/${key}`));
    let overdue: ReturnType<typeof setTimeout> | undefined;
    this.#open.add(turn);
    try {
      await withinBudget(Promise.all([inClient.earlier, inView.earlier]), budget);
      return await update(async (change) => {
        overdue = setTimeout(inClient.leave, MAX_CALLBACK_MS).unref();
        const result = await this.#enclosing.run(turn, change);
        clearTimeout(overdue);
        return result;
      });
    } finally {
      clearTimeout(overdue);
      inClient.leave();
      inView.leave();
      this.#open.delete(turn);
      // On Node.js 20, an enabled AsyncLocalStorage slows down every promise of the process.
      if (this.#open.size === 0) this.#enclosing.disable();
    }
  }

  #enqueue(queues: readonly string[]): { readonly earlier: Promise<unknown>; readonly leave: () => void } {
    const earlier = Promise.all(queues.map((queue) => this.#queueTails.get(queue)));
    let resolveLeft: (() => void) | undefined;
    const left = new Promise<void>((resolve) => (resolveLeft = resolve));
    for (const queue of queues) {
      // The new tail also waits for the old tail. If this update times out in the queue, the next one must still wait
      // for the earlier ones.
      const end: Promise<unknown> = Promise.all([this.#queueTails.get(queue), left]).then(
        () => this.#queueTails.get(queue) === end && this.#queueTails.delete(queue),
      );
      this.#queueTails.set(queue, end);
    }
    return { earlier, leave: () => resolveLeft?.() };
  }
}

import type { Clock } from "../../base/clock.ts";
import { MAX_TIMER_MS } from "../../base/time.ts";

/** A condition variable with timeouts, for the tasks of an agent. `close` releases all waiters. */
export class ConditionVariable {
  readonly clock: Clock;
  readonly #waiters = new Set<() => void>();
  #isClosed = false;

  constructor(clock: Clock) {
    this.clock = clock;
  }

  /** Returns whether `close` was called. This is a method because TypeScript would wrongly narrow a property across an await. */
  isClosed(): boolean {
    return this.#isClosed;
  }

  /**
   * Waits until `holds` returns true, `timeoutMs` passes or `close` is called. Resolves to the final result of `holds`,
   * which is evaluated at each `notifyAll`.
   */
  until(holds: () => boolean, timeoutMs: number = Infinity): Promise<boolean> {
    if (this.#isClosed || holds()) return Promise.resolve(holds());
    return new Promise((resolve) => {
      const settle = (): void => {
        timer?.cancel();
        this.#waiters.delete(test);
        resolve(holds());
      };
      const test = (): void => {
        if (this.#isClosed || holds()) settle();
      };
      const timer =
        timeoutMs === Infinity ? null : this.clock.setTimer(Math.min(timeoutMs, MAX_TIMER_MS), settle);
      this.#waiters.add(test);
    });
  }

  async pause(ms: number): Promise<void> {
    await this.until(() => false, ms);
  }

  notifyAll(): void {
    for (const test of this.#waiters) test();
  }

  close(): void {
    this.#isClosed = true;
    this.notifyAll();
  }
}

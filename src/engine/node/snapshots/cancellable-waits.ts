import type { Clock } from "../../../base/clock.ts";

/** A set of pending asynchronous waits that can be cancelled together. */
export class CancellableWaits {
  readonly #cancellationCallbacks = new Set<() => void>();
  #isCancelled = false;

  get isCancelled(): boolean {
    return this.#isCancelled;
  }

  /**
   * Calls `begin` with a callback, and resolves to the value that the callback is called with. Resolves to null when
   * `cancel` comes first; after `cancel` it does not call `begin`.
   */
  waitForCallback<T>(begin: (done: (value: T) => void) => void): Promise<T | null> {
    if (this.#isCancelled) return Promise.resolve(null);
    return new Promise((resolve) => {
      const settle = (value: T | null): void => {
        this.#cancellationCallbacks.delete(cancel);
        resolve(value);
      };
      const cancel = (): void => settle(null);
      this.#cancellationCallbacks.add(cancel);
      begin(settle);
    });
  }

  /** Resolves after `delayMs`, or when `cancel` comes first. Sets no timer for a delay of 0. */
  async pause(clock: Clock, delayMs: number): Promise<void> {
    if (delayMs > 0) await this.waitForCallback<void>((done) => clock.setTimer(delayMs, () => done()));
  }

  cancel(): void {
    this.#isCancelled = true;
    for (const cancel of this.#cancellationCallbacks) cancel();
  }
}

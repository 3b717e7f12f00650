import { type Backoff, backoffMs } from "../../base/backoff.ts";

/** Returns a random delay between `ms` / 2 and `ms`, so that the pods of a cluster do not all call the API server at once. */
export function jittered(ms: number): number {
  return (ms * (1 + Math.random())) / 2;
}

/** Tracks the backoff of a call that keeps failing. */
export class RetryPacer {
  readonly #backoff: Backoff;
  #failures = 0;
  #nextAtMs = 0;

  constructor(backoff: Backoff) {
    this.#backoff = backoff;
  }

  get isDue(): boolean {
    return performance.now() >= this.#nextAtMs;
  }

  failed(): void {
    this.#failures += 1;
    this.#nextAtMs = performance.now() + jittered(backoffMs(this.#backoff, this.#failures));
  }

  succeeded(): void {
    this.#failures = 0;
    this.#nextAtMs = 0;
  }
}

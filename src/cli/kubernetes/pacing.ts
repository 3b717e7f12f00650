import { type Backoff, backoffMs } from "../../base/backoff.ts";

/** Returns a random delay between `ms` / 2 and `ms`, so that the pods of a cluster do not all call the API server at once. */
export function jittered(ms: number): number {
  return (ms * (1 + Math.random())) / 2;
}

/** Tracks the backoff of a call that keeps failing. */
export class RetryPacer {
  readonly #backoff: Backoff;
  #consecutiveFailures = 0;
  #nextAttemptAtMs = 0;

  constructor(backoff: Backoff) {
    this.#backoff = backoff;
  }

  get isDue(): boolean {
    return performance.now() >= this.#nextAttemptAtMs;
  }

  recordFailure(): void {
    this.#consecutiveFailures += 1;
    this.#nextAttemptAtMs = performance.now() + jittered(backoffMs(this.#backoff, this.#consecutiveFailures));
  }

  recordSuccess(): void {
    this.#consecutiveFailures = 0;
    this.#nextAttemptAtMs = 0;
  }
}

/** The deadline of a call that a server has received. */
import { MAX_TIMER_MS } from "../../../base/time.ts";

/** How much faster this clock may run than a client's. A time service that corrects a clock changes its rate by up to a tenth. */
const MAX_CLOCK_RATE_ERROR = 0.25;

export class CallDeadline {
  readonly #atMs: number;
  /**
   * When the client may be told that the deadline has passed. etcd's Go client sends a write again if DEADLINE_EXCEEDED
   * comes before its own deadline (rule C7), so it is told only when its deadline has passed by any clock.
   */
  readonly #reportableAtMs: number;
  #timer: ReturnType<typeof setTimeout> | undefined;

  constructor(timeoutMs: number, isFromGo: boolean) {
    this.#atMs = performance.now() + timeoutMs;
    this.#reportableAtMs = this.#atMs + (isFromGo ? MAX_CLOCK_RATE_ERROR * timeoutMs : 0);
  }

  /** Never negative. */
  get remainingMs(): number {
    return Math.max(0, this.#atMs - performance.now());
  }

  /** Whether the deadline is not reportable yet, and a timer will report it. */
  get isReportDeferred(): boolean {
    return this.#timer !== undefined && performance.now() < this.#reportableAtMs;
  }

  /** Calls `report` once the deadline is reportable, unless `cancelTimer` comes first. */
  setTimer(report: () => void): void {
    const delayMs = Math.max(0, Math.ceil(this.#reportableAtMs - performance.now()));
    const expire = (): void => {
      this.#timer = undefined;
      report();
    };
    this.#timer = setTimeout(expire, Math.min(MAX_TIMER_MS, delayMs));
  }

  cancelTimer(): void {
    clearTimeout(this.#timer);
  }
}

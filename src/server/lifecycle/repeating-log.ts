import type { Logger } from "../../base/observability/logger.ts";
import type { Clock } from "../../base/clock.ts";

const MIN_REPEAT_INTERVAL_MS = 30_000;

/** Logs a persistent warning when its text changes, and otherwise repeats it at intervals. */
export class RepeatSuppressingLog {
  readonly #log: Logger;
  readonly #clock: Clock;
  #lastWarning = { text: "", atMs: -Infinity };

  constructor(log: Logger, clock: Clock) {
    this.#log = log;
    this.#clock = clock;
  }

  /** Logs `text` if it has changed or `repeatMs` has passed. An empty text only clears the warning. */
  warn(text: string, repeatMs: number = MIN_REPEAT_INTERVAL_MS): void {
    const atMs = this.#clock.nowMs();
    if (text === this.#lastWarning.text && atMs < this.#lastWarning.atMs + repeatMs) return;
    this.#lastWarning = { text, atMs };
    if (text !== "") this.#log.warn(text);
  }
}

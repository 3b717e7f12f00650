import type { Logger } from "../../base/observability/logger.ts";
import type { Clock } from "../../base/clock.ts";

const REPEAT_MS = 30_000;

/** Logs a persistent warning when its text changes, and otherwise repeats it at intervals. */
export class RepeatingLog {
  readonly #log: Logger;
  readonly #clock: Clock;
  #last = { text: "", atMs: -Infinity };

  constructor(log: Logger, clock: Clock) {
    this.#log = log;
    this.#clock = clock;
  }

  /** Logs `text` if it has changed or `repeatMs` has passed. An empty text only clears the warning. */
  warn(text: string, repeatMs: number = REPEAT_MS): void {
    const atMs = this.#clock.nowMs();
    if (text === this.#last.text && atMs < this.#last.atMs + repeatMs) return;
    this.#last = { text, atMs };
    if (text !== "") this.#log.warn(text);
  }
}

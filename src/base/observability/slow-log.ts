import type { LogFields } from "./log-line.ts";
import type { Logger } from "./logger.ts";

const THROTTLE_PERIOD_MS = 10_000;
const MAX_LINES_PER_PERIOD = 10;

/** Runs a function later, without keeping the process alive. */
export type SetTimeoutFunction = (run: () => void, delayMs: number) => void;

const scheduleUnrefTimer: SetTimeoutFunction = (run, delayMs) => void setTimeout(run, delayMs).unref();

/**
 * Logs slow events of one kind, up to ten per 10-second period. If there were more, a summary at the end of the period
 * gives their count and the slowest one.
 */
export class SlowLog {
  readonly #logger: Pick<Logger, "warn">;
  readonly #message: string;
  readonly #scheduleTimer: SetTimeoutFunction;
  #eventsInPeriod = 0;
  #slowestUnloggedEvent: { readonly tookMs: number; readonly fields: LogFields } | null = null;

  constructor(log: Pick<Logger, "warn">, message: string, later: SetTimeoutFunction = scheduleUnrefTimer) {
    this.#logger = log;
    this.#message = message;
    this.#scheduleTimer = later;
  }

  /** Records a slow event. `describe` builds its log fields, and is called only if the event may be logged. */
  add(tookMs: number, describe: () => LogFields): void {
    this.#eventsInPeriod += 1;
    if (this.#eventsInPeriod === 1) this.#scheduleTimer(() => this.#endPeriod(), THROTTLE_PERIOD_MS);
    if (this.#eventsInPeriod <= MAX_LINES_PER_PERIOD) this.#logger.warn(this.#message, describe());
    else if (tookMs > (this.#slowestUnloggedEvent?.tookMs ?? -1))
      this.#slowestUnloggedEvent = { tookMs, fields: describe() };
  }

  #endPeriod(): void {
    if (this.#slowestUnloggedEvent !== null) {
      this.#logger.warn(`${this.#message}: more were not logged, and this is the slowest of them`, {
        notLogged: this.#eventsInPeriod - MAX_LINES_PER_PERIOD,
        withinSeconds: THROTTLE_PERIOD_MS / 1000,
        ...this.#slowestUnloggedEvent.fields,
      });
    }
    this.#eventsInPeriod = 0;
    this.#slowestUnloggedEvent = null;
  }
}

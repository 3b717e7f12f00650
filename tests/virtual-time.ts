import { setImmediate } from "node:timers/promises";
import { requireDefined } from "../src/base/assert.ts";
import { describeError } from "../src/base/errors.ts";
import type { Logger } from "../src/base/observability/logger.ts";
import { SimProcess } from "../src/sim/world/process.ts";
import { Timeline } from "../src/sim/world/timeline.ts";

/** A clock and a log for asynchronous code. All pending promise callbacks run between two timers. */
export class VirtualTime {
  readonly timeline = new Timeline();
  readonly clock = new SimProcess(this.timeline, 1, () => {});
  /** Each is "level: message", and the fields as JSON. */
  readonly lines: string[] = [];
  readonly log: Logger = {
    debug: () => {},
    info: this.#logAt("info"),
    warn: this.#logAt("warn"),
    error: this.#logAt("error"),
  };

  /** Begins at a minute: at 0, the sum of two times could not be told from their difference. */
  constructor() {
    this.clock.setTimer(60_000, () => {});
    this.timeline.advanceToNextAction();
  }

  async pass(ms: number): Promise<void> {
    await this.outcomeOf(new Promise(() => {}), ms);
  }

  /** Lets time pass until the promise settles. Resolves to its value, the text of its error, or "pending" after `maxMs`. */
  async outcomeOf<T>(promise: Promise<T>, maxMs: number = 1): Promise<T | string> {
    const late = new Promise<string>((resolve) => this.clock.setTimer(maxMs, () => resolve("pending")));
    const outcome = Promise.race([promise.catch(describeError), late]);
    for (await setImmediate(); Bun.peek.status(outcome) === "pending"; await setImmediate())
      requireDefined(this.timeline.advanceToNextAction(), "the deadline has a timer")();
    return outcome;
  }

  linesWith(text: string): readonly string[] {
    return this.lines.filter((line) => line.includes(text));
  }

  #logAt(level: string): Logger["info"] {
    return (message, fields = {}) => void this.lines.push(`${level}: ${message} ${JSON.stringify(fields)}`);
  }
}

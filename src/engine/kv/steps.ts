import type { DamagedValueError } from "./damaged-values.ts";
import type { ColdValueError } from "./cold-values.ts";

/**
 * A long computation as a generator, so that the caller can do other work between its steps. The caller must run it to
 * the end or call `return`. A step that yields a DamagedValueError is blocked until that value's `onceRepairStateChanges` fires.
 * After a step that yields a ColdValueError, the caller should wait for its `startFetch`. Otherwise the next step blocks.
 */
export type Steps<R> = Generator<ColdValueError | DamagedValueError | void, R, void>;

/** Runs all steps synchronously, and returns the result. */
export function runAllSteps<R>(steps: Generator<unknown, R, void>): R {
  for (;;) {
    const step = steps.next();
    if (step.done === true) return step.value;
  }
}

/** The time limit of a step. A key count is not enough, because a slow disk can take milliseconds per value. */
const MAX_STEP_MS = 4;

/**
 * Tells a long computation when to yield to the event loop: after `keysPerStep` keys or a few milliseconds. The result
 * of the computation must not depend on where it yields.
 */
export class WorkBudget {
  readonly keysPerStep: number;
  readonly #nowMs: (() => number) | undefined;
  #keysChargedThisStep = 0;
  /** The deadline of the current step. It is set only once the step has begun, so that the pause between steps does not count. */
  #stepDeadlineMs: number | null = null;

  /** `nowMs` reads the clock. If it is omitted, a step has no time limit, and ends only after `stepKeys` keys. */
  constructor(stepKeys: number, nowMs?: () => number) {
    this.keysPerStep = stepKeys;
    this.#nowMs = nowMs;
  }

  /** Charges the work for `keys` keys to the budget. Returns whether it is time to yield. */
  chargeAndCheckExhausted(keys: number): boolean {
    const before = this.#keysChargedThisStep;
    this.#keysChargedThisStep += keys;
    // Work is measured in key reads, so a cheap operation charges a fraction such as 1/8. Reading the clock is
    // comparatively slow, so do it only when the total passes a whole number.
    const isWithinKey = keys > 0 && Math.floor(before) === Math.floor(this.#keysChargedThisStep);
    if (this.#keysChargedThisStep < this.keysPerStep && (isWithinKey || !this.#isPastStepDeadline()))
      return false;
    this.#keysChargedThisStep = 0;
    this.#stepDeadlineMs = null;
    return true;
  }

  /** Returns whether it is time to yield, without charging any work. Use it when the caller limits its own batch size. */
  shouldYield(): boolean {
    return this.chargeAndCheckExhausted(0);
  }

  #isPastStepDeadline(): boolean {
    if (this.#nowMs === undefined) return false;
    const nowMs = this.#nowMs();
    this.#stepDeadlineMs ??= nowMs + MAX_STEP_MS;
    return nowMs >= this.#stepDeadlineMs;
  }
}

/** `WorkBudget` measures work in keys, to decide when to yield. Reading this many value bytes counts as one key. */
export const BYTES_PER_WORK_UNIT = 512;

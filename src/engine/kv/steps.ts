import type { DamagedValue } from "./damaged-values.ts";

/**
 * Work in steps. Its owner may do other things between them, and must take all steps or call `return`. A step that yields a DamagedValue
 * cannot read that value. Further steps make no progress until the value's `onChange` fires.
 */
export type Steps<R> = Generator<DamagedValue | void, R, void>;

/** Takes all steps at once. */
export function complete<R>(steps: Generator<unknown, R, void>): R {
  for (;;) {
    const step = steps.next();
    if (step.done === true) return step.value;
  }
}

/** A step of any number of keys ends after this time. On a slow disk, each value can take milliseconds to read. */
const STEP_MS = 4;

/** Tells long work when a step is over. No result may depend on where the steps end. */
export class Pace {
  readonly stepKeys: number;
  readonly #nowMs: (() => number) | undefined;
  #spent = 0;
  /** Set by the first `spend` of a step, so that the time between steps does not count. */
  #endsAtMs: number | null = null;

  /** Without `nowMs`, steps end by their keys alone. */
  constructor(stepKeys: number, nowMs?: () => number) {
    this.stepKeys = stepKeys;
    this.#nowMs = nowMs;
  }

  /** Counts work on so many keys. Returns whether it is time to yield. */
  spend(keys: number): boolean {
    const before = this.#spent;
    this.#spent += keys;
    // Reading the clock costs more than a fraction of a key does.
    const isWithinKey = keys > 0 && Math.floor(before) === Math.floor(this.#spent);
    if (this.#spent < this.stepKeys && (isWithinKey || !this.#isLate())) return false;
    this.#spent = 0;
    this.#endsAtMs = null;
    return true;
  }

  /** Returns whether it is time to yield, for work that limits its keys itself. */
  isOverdue(): boolean {
    return this.spend(0);
  }

  #isLate(): boolean {
    if (this.#nowMs === undefined) return false;
    const nowMs = this.#nowMs();
    this.#endsAtMs ??= nowMs + STEP_MS;
    return nowMs >= this.#endsAtMs;
  }
}

/** So many bytes of a value take as long to read as a key takes to handle. */
export const BYTES_PER_KEY = 512;

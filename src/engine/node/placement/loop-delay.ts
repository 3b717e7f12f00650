/**
 * Measures how long a message waits for this process, from the lateness of the tick timer.
 *
 * A busy leader is late too, but its work would move with the leadership. So lateness counts as a pause only as far as the
 * CPU time of the process does not explain it.
 */

/** The measurements of this time form one sample. */
const SAMPLE_MS = 1000;
/** The median of this many samples counts, so that a single long pause does not. */
const KEPT_SAMPLES = 5;
/** A sample is the wait that this share of the messages reach. */
const SLOWEST_SHARE = 0.1;
/** On a machine that others use too, work takes up to this multiple of its CPU time. */
const WALL_TIME_PER_CPU_TIME = 4;

export class LoopDelay {
  readonly #readCpuMs: () => number;
  #cpuMs: number;
  #elapsedMs = 0;
  #delaysMs: number[] = [];
  #pausesMs: number[] = [];
  readonly #samples: { readonly lateMs: number; readonly pauseMs: number }[] = [];

  constructor(readCpuMs: () => number) {
    this.#readCpuMs = readCpuMs;
    this.#cpuMs = readCpuMs();
  }

  get lateMs(): number {
    return medianOfKept(this.#samples.map(({ lateMs }) => lateMs));
  }

  get pauseMs(): number {
    return medianOfKept(this.#samples.map(({ pauseMs }) => pauseMs));
  }

  /** Records a timer that has fired `elapsedMs` after the one before, and found that the loop had been held for `heldMs`. */
  record(elapsedMs: number, heldMs: number): void {
    const cpuMs = this.#readCpuMs();
    this.#delaysMs.push(heldMs);
    this.#pausesMs.push(heldMs - WALL_TIME_PER_CPU_TIME * (cpuMs - this.#cpuMs));
    this.#cpuMs = cpuMs;
    this.#elapsedMs += elapsedMs;
    if (this.#elapsedMs < SAMPLE_MS) return;
    this.#samples.push({
      lateMs: waitOfSlowestShare(this.#delaysMs, this.#elapsedMs),
      pauseMs: waitOfSlowestShare(this.#pausesMs, this.#elapsedMs),
    });
    if (this.#samples.length > KEPT_SAMPLES) this.#samples.shift();
    [this.#elapsedMs, this.#delaysMs, this.#pausesMs] = [0, [], []];
  }
}

/** A message that arrives during a stall waits for the rest of it. Example: one stall of 300 ms in a second gives 200 ms. */
function waitOfSlowestShare(stallsMs: readonly number[], elapsedMs: number): number {
  let [sumMs, waitMs] = [0, 0];
  for (const [at, stallMs] of stallsMs.toSorted((a, b) => b - a).entries()) {
    sumMs += stallMs;
    waitMs = Math.max(waitMs, (sumMs - SLOWEST_SHARE * elapsedMs) / (at + 1));
  }
  return Math.round(waitMs);
}

/** Samples that are still missing count as 0. */
function medianOfKept(values: readonly number[]): number {
  return values.toSorted((a, b) => b - a)[KEPT_SAMPLES >> 1] ?? 0;
}

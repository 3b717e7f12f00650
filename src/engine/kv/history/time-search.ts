/**
 * Finds a time among revisions or entries whose clocks may have jumped (H7). Their times are divided into runs, which ascend without a
 * pause. A step back between two runs proves that a clock was wrong: ahead before the step, or behind after it. The opposite jump looks
 * like a pause of at least that length. So the runs between a step and the nearest such pause are doubted, and say nothing about a time.
 * That pause may also be idleness. So the runs up to the farthest such pause are doubted if the error would change the answer.
 */

/** Clocks that differ by no more than this count as equal. The stamps of cluster version 4 depend on it, so it must not change. */
export const CLOCK_TOLERANCE_MS = 10_000;

/** The start of 2001. A machine that has lost its time begins in 1970 or 2000. */
const FIRST_REAL_MS = 978_307_200_000;

/** The opposite jump is sought within so many lengths of a step, so that a step of seconds does not put weeks in doubt. */
const REACH = 100;

/** A pause of 30 days is the opposite of any step, because a clock may have gone wrong in several jumps. */
const LONG_PAUSE_MS = 30 * 86_400_000;

/** Without a single opposite jump, pauses of at least this share of the step are added up. */
const STAGE_SHARE = 1 / 8;

/** The error of a clock is taken for up to so many lengths of its step, because the pause between two writes hides a part of it. */
const ERROR_LENGTHS = 2;

interface Times {
  readonly firstMs: number;
  lastMs: number;
}

interface Run extends Times {
  /** The last position at or before the time that is sought; the one before the run if there is none. */
  reached: number;
}

/** The state at a time is that after one of the positions from `first` to `last`. If `isCertain`, it is `first`. */
export interface Candidates {
  readonly first: number;
  readonly last: number;
  readonly isCertain: boolean;
}

/** Returns the time of a log after an entry. A small step back is smoothed over, and a large one is followed (H2). */
export function timeAfter(beforeMs: number, entryMs: number): number {
  return entryMs > beforeMs || entryMs < beforeMs - CLOCK_TOLERANCE_MS ? entryMs : beforeMs;
}

/** Returns whether no right clock can have shown a time up to `nowMs`, which is Infinity if it is unknown. */
export function isImpossible(timeMs: number, nowMs: number): boolean {
  if (timeMs > nowMs + CLOCK_TOLERANCE_MS) return true;
  return timeMs > 0 && timeMs < FIRST_REAL_MS && nowMs >= FIRST_REAL_MS && nowMs < Infinity;
}

export class TimeSearch {
  readonly #soughtMs: number;
  readonly #runs: Run[] = [];
  #last = 0;

  constructor(soughtMs: number) {
    this.#soughtMs = soughtMs;
  }

  /** Positions must ascend. `timeMs` 0: unknown. */
  add(position: number, timeMs: number): void {
    this.#last = position;
    if (timeMs === 0) return;
    let run = this.#runs.at(-1);
    if (run === undefined || timeMs < run.lastMs || timeMs > run.lastMs + CLOCK_TOLERANCE_MS)
      this.#runs.push((run = { firstMs: timeMs, lastMs: timeMs, reached: position - 1 }));
    run.lastMs = timeMs;
    if (timeMs <= this.#soughtMs) run.reached = position;
  }

  /** Returns the candidates, where 0 means before all positions. */
  result(nowMs: number): Candidates {
    const runs = this.#runs;
    const doubted = doubtedRuns(runs, this.#soughtMs, nowMs);
    const before = runs.findLastIndex((run, at) => !doubted[at] && run.firstMs <= this.#soughtMs);
    const found = runs.findIndex((run, at) => !doubted[at] && run.lastMs > this.#soughtMs);
    const after = found < 0 ? runs.length : found;
    const [a, b] = [runs[before]?.reached ?? 0, runs[after]?.reached ?? this.#last];
    const isCertain = after === before || after === before + 1;
    return { first: Math.min(a, b), last: Math.max(a, b), isCertain };
  }
}

function doubtedRuns(stamped: readonly Times[], soughtMs: number, nowMs: number): readonly boolean[] {
  // The present shows a correction that no write has followed yet.
  const endMs = timeAfter(stamped.at(-1)?.lastMs ?? 0, nowMs);
  const runs = nowMs === Infinity ? stamped : [...stamped, { firstMs: endMs, lastMs: endMs }];
  const doubted = runs.map(({ firstMs }) => isImpossible(firstMs, nowMs));
  const fromMs = (at: number): number => runs[at - 1]?.lastMs ?? NaN;
  const toMs = (at: number): number => runs[at]?.firstMs ?? NaN;
  for (let step = 1; step < runs.length; step++) {
    const backMs = fromMs(step) - toMs(step);
    if (backMs <= 0) continue;
    let isExplained = false;
    for (const direction of [1, -1]) {
      const [near, far] = direction < 0 ? [fromMs, toMs] : [toMs, fromMs];
      // An impossible time on the other side explains the step.
      if (isImpossible(far(step), nowMs)) continue;
      const neededMs = Math.min(backMs - CLOCK_TOLERANCE_MS, LONG_PAUSE_MS);
      let [end, stagesMs] = [step, 0];
      for (let at = step + direction; Math.abs(far(at) - near(step)) <= REACH * backMs; at += direction) {
        const pauseMs = toMs(at) - fromMs(at);
        if (pauseMs >= STAGE_SHARE * backMs) stagesMs += pauseMs;
        if (pauseMs >= neededMs || (stagesMs >= neededMs && end === step && pauseMs > 0)) end = at;
        if (pauseMs >= neededMs) break;
      }
      doubted.fill(true, Math.min(end, step), Math.max(end, step));
      isExplained ||= end !== step;
      let [at, farthest] = [step + direction, step];
      for (; Math.abs(far(at) - near(step)) <= REACH * backMs; at += direction) {
        const pauseMs = toMs(at) - fromMs(at);
        // The pauses beyond a similar step belong to that step.
        if (pauseMs <= -backMs / 2) break;
        if (pauseMs >= backMs - CLOCK_TOLERANCE_MS && !isImpossible(near(at), nowMs)) farthest = at;
      }
      // Without an opposite jump, the clocks have drifted, or were ahead from the start.
      if (direction < 0 && !isExplained && near(step) - soughtMs <= REACH * backMs) farthest = at;
      const shiftedMs = soughtMs - direction * ERROR_LENGTHS * backMs;
      for (let run = Math.min(farthest, step); run < Math.max(farthest, step); run++)
        doubted[run] ||=
          toMs(run) <= Math.max(soughtMs, shiftedMs) && fromMs(run + 1) > Math.min(soughtMs, shiftedMs);
    }
  }
  return doubted;
}

/**
 * Finds the revision or log entry at a given time, even if clocks have jumped (rule H7 in src/RULES.md).
 *
 * The timestamps are split into runs, each of which ascends without a long gap. If time jumps backwards between two
 * runs, a clock was wrong. Usually there is a matching forward jump: the clock jumped ahead and was later set back, or
 * it jumped back and was later set forward. The forward jump shows as a gap at least as long as the backward jump. The
 * runs between the two jumps are suspect: their real times count as unknown.
 *
 * Example: three runs cover 10:00-10:05, 11:05-11:10 and 10:10-10:20. The one-hour jump back matches the one-hour gap,
 * so the middle run is suspect. Any of its positions could have been written at 10:07, so a search for 10:07 returns
 * all of them as candidates.
 *
 * Idle time also leaves gaps, so several gaps may match one backward jump. Runs up to the nearest matching gap are
 * always suspect. Runs from there to the farthest are suspect only if a clock error in them would change the answer.
 */

/**
 * Clock differences up to this size are treated as ordinary skew. The value must not change: from cluster version 4 on,
 * it affects which timestamps each member stores.
 */
export const CLOCK_SKEW_TOLERANCE_MS = 10_000;

/** The start of 2001. Earlier timestamps are implausible, because a clock that was reset starts in 1970 or 2000. */
const EARLIEST_PLAUSIBLE_TIME_MS = 978_307_200_000;

/**
 * Limits how far from a backward clock jump to look for the matching forward jump. For a jump of 1 minute, the search
 * covers 100 minutes on each side. Without a limit, a jump of seconds could cast doubt on weeks of timestamps.
 */
const CLOCK_JUMP_SEARCH_WINDOW_FACTOR = 100;

/**
 * A gap between timestamps normally matches a backward clock jump only if it is at least as long as the jump. A gap of
 * 30 days matches any backward jump, because a clock that was years ahead may have got there in several jumps.
 */
const LONG_TIMESTAMP_GAP_MS = 30 * 86_400_000;

/**
 * One backward clock jump may correct several smaller forward jumps. So the search adds up all gaps between timestamps
 * that are at least this fraction of the backward jump. For a jump back of 8 hours, those are gaps of 1 hour or more.
 */
const MIN_FORWARD_CLOCK_JUMP_FRACTION = 1 / 8;

/**
 * A backward jump in the timestamps is smaller than the clock's real error. If a clock is set back by 10 minutes
 * between two writes that are 4 minutes apart, the timestamps go back by only 6. The error is assumed to be at most
 * this multiple of the visible jump.
 */
const MAX_CLOCK_ERROR_FACTOR = 2;

interface TimeSpan {
  readonly firstTimestampMs: number;
  lastTimestampMs: number;
}

interface SpanOfAscendingTimestamps extends TimeSpan {
  /**
   * The last revision or log index in this span whose timestamp is at or before the queried time. If the whole span is
   * later, this is the position just before the span.
   */
  revisionOrIndexAtTargetTime: number;
}

/**
 * The revisions or log indexes, `first` to `last`, that may have been current at the queried time. If `isUnambiguous`, the
 * answer is `first`.
 */
export interface PointInTimeSearchResult {
  readonly first: number;
  readonly last: number;
  readonly isUnambiguous: boolean;
}

/**
 * Returns the timestamp to record for a log entry, given the previous one (`beforeMs`). Normally that is `entryMs`. If
 * the clock went back by at most CLOCK_SKEW_TOLERANCE_MS, the previous timestamp is kept instead.
 */
export function skewAdjustedTimestampMs(beforeMs: number, entryMs: number): number {
  return entryMs > beforeMs || entryMs < beforeMs - CLOCK_SKEW_TOLERANCE_MS ? entryMs : beforeMs;
}

/** Returns whether a timestamp must be from a wrong clock: in the future, or before 2001. `nowMs` is Infinity if unknown. */
export function isInFutureOrImplausiblyOld(timeMs: number, nowMs: number): boolean {
  if (timeMs > nowMs + CLOCK_SKEW_TOLERANCE_MS) return true;
  return (
    timeMs > 0 &&
    timeMs < EARLIEST_PLAUSIBLE_TIME_MS &&
    nowMs >= EARLIEST_PLAUSIBLE_TIME_MS &&
    nowMs < Infinity
  );
}

export class PointInTimeSearch {
  readonly #targetTimestampMs: number;
  readonly #ascendingTimeSpans: SpanOfAscendingTimestamps[] = [];
  #lastAddedRevisionOrIndex = 0;

  constructor(soughtMs: number) {
    this.#targetTimestampMs = soughtMs;
  }

  /** `position` is a revision or a log index, and must grow with each call. `timeMs` is its timestamp, or 0 if unknown. */
  addTimestamp(position: number, timeMs: number): void {
    this.#lastAddedRevisionOrIndex = position;
    if (timeMs === 0) return;
    let run = this.#ascendingTimeSpans.at(-1);
    if (
      run === undefined ||
      timeMs < run.lastTimestampMs ||
      timeMs > run.lastTimestampMs + CLOCK_SKEW_TOLERANCE_MS
    )
      this.#ascendingTimeSpans.push(
        (run = {
          firstTimestampMs: timeMs,
          lastTimestampMs: timeMs,
          revisionOrIndexAtTargetTime: position - 1,
        }),
      );
    run.lastTimestampMs = timeMs;
    if (timeMs <= this.#targetTimestampMs) run.revisionOrIndexAtTargetTime = position;
  }

  /**
   * Returns the range of revisions or log indexes that may have been current at the queried time. A bound of 0 means
   * "before everything that was passed to `addTimestamp`".
   */
  result(nowMs: number): PointInTimeSearchResult {
    const runs = this.#ascendingTimeSpans;
    const doubted = findTimeSpansWithWrongClock(runs, this.#targetTimestampMs, nowMs);
    const before = runs.findLastIndex(
      (run, at) => !doubted[at] && run.firstTimestampMs <= this.#targetTimestampMs,
    );
    const found = runs.findIndex((run, at) => !doubted[at] && run.lastTimestampMs > this.#targetTimestampMs);
    const after = found < 0 ? runs.length : found;
    const [a, b] = [
      runs[before]?.revisionOrIndexAtTargetTime ?? 0,
      runs[after]?.revisionOrIndexAtTargetTime ?? this.#lastAddedRevisionOrIndex,
    ];
    const isUnambiguous = after === before || after === before + 1;
    return { first: Math.min(a, b), last: Math.max(a, b), isUnambiguous };
  }
}

function findTimeSpansWithWrongClock(
  stamped: readonly TimeSpan[],
  soughtMs: number,
  nowMs: number,
): readonly boolean[] {
  // If the clock was set back after the last write, no stored timestamp shows the jump. Append the current time as one
  // more timestamp, so that the jump is seen.
  const endMs = skewAdjustedTimestampMs(stamped.at(-1)?.lastTimestampMs ?? 0, nowMs);
  const runs =
    nowMs === Infinity ? stamped : [...stamped, { firstTimestampMs: endMs, lastTimestampMs: endMs }];
  const doubted = runs.map(({ firstTimestampMs }) => isInFutureOrImplausiblyOld(firstTimestampMs, nowMs));
  const fromMs = (at: number): number => runs[at - 1]?.lastTimestampMs ?? NaN;
  const toMs = (at: number): number => runs[at]?.firstTimestampMs ?? NaN;
  for (let step = 1; step < runs.length; step++) {
    const backMs = fromMs(step) - toMs(step);
    if (backMs <= 0) continue;
    let isExplained = false;
    for (const direction of [1, -1]) {
      const [near, far] = direction < 0 ? [fromMs, toMs] : [toMs, fromMs];
      // The clock was wrong either before or after the backward jump, and `direction` selects the side to search. Skip
      // this side if the first timestamp across the jump is clearly the wrong one.
      if (isInFutureOrImplausiblyOld(far(step), nowMs)) continue;
      const neededMs = Math.min(backMs - CLOCK_SKEW_TOLERANCE_MS, LONG_TIMESTAMP_GAP_MS);
      let [end, stagesMs] = [step, 0];
      for (
        let at = step + direction;
        Math.abs(far(at) - near(step)) <= CLOCK_JUMP_SEARCH_WINDOW_FACTOR * backMs;
        at += direction
      ) {
        const pauseMs = toMs(at) - fromMs(at);
        if (pauseMs >= MIN_FORWARD_CLOCK_JUMP_FRACTION * backMs) stagesMs += pauseMs;
        if (pauseMs >= neededMs || (stagesMs >= neededMs && end === step && pauseMs > 0)) end = at;
        if (pauseMs >= neededMs) break;
      }
      doubted.fill(true, Math.min(end, step), Math.max(end, step));
      isExplained ||= end !== step;
      let [at, farthest] = [step + direction, step];
      for (; Math.abs(far(at) - near(step)) <= CLOCK_JUMP_SEARCH_WINDOW_FACTOR * backMs; at += direction) {
        const pauseMs = toMs(at) - fromMs(at);
        // Stop at another backward jump of at least half of `backMs`. A forward jump beyond that point is assumed to
        // match that other backward jump.
        if (pauseMs <= -backMs / 2) break;
        if (pauseMs >= backMs - CLOCK_SKEW_TOLERANCE_MS && !isInFutureOrImplausiblyOld(near(at), nowMs))
          farthest = at;
      }
      // If the clock was set back without a matching forward jump, it drifted ahead or was ahead from the start. So all
      // earlier timestamps in the search window are suspect, if a clock error in them would change the answer.
      if (direction < 0 && !isExplained && near(step) - soughtMs <= CLOCK_JUMP_SEARCH_WINDOW_FACTOR * backMs)
        farthest = at;
      const shiftedMs = soughtMs - direction * MAX_CLOCK_ERROR_FACTOR * backMs;
      for (let run = Math.min(farthest, step); run < Math.max(farthest, step); run++)
        doubted[run] ||=
          toMs(run) <= Math.max(soughtMs, shiftedMs) && fromMs(run + 1) > Math.min(soughtMs, shiftedMs);
    }
  }
  return doubted;
}

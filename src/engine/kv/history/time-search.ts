/**
 * Finds the revision or log entry at a given time, even if clocks have jumped (rule H7 in src/RULES.md).
 *
 * The timestamps are split into runs, each of which ascends without a long gap. If time jumps backwards between two
 * runs, a clock was wrong. Usually that clock also jumped forwards: either it jumped ahead and was later set back, or
 * it jumped back and was later set forward. The forward jump shows as a gap at least as long as the backward jump.
 *
 * The runs between the backward jump and the nearest gap of that length are suspect: their real times count as unknown.
 * The nearest gap may just be idle time, however. Runs up to the farthest gap of that length are therefore also
 * suspect, but only if a clock error in them would change the answer.
 *
 * Example: three runs cover 10:00-10:05, 11:05-11:10 and 10:10-10:20. The one-hour jump back matches the one-hour gap,
 * so the middle run is suspect. Any of its positions could have been written at 10:07, so a search for 10:07 returns
 * all of them as candidates.
 */

/**
 * Clock differences up to this size are treated as ordinary skew. The value must not change: from cluster version 4 on,
 * it affects which timestamps each member stores.
 */
export const CLOCK_SKEW_TOLERANCE_MS = 10_000;

/** The start of 2001. Earlier timestamps are implausible, because a clock that was reset starts in 1970 or 2000. */
const EARLIEST_PLAUSIBLE_TIME_MS = 978_307_200_000;

/**
 * A period with a wrong clock usually has a backward jump at one end and a forward jump at the other. The search for
 * the forward jump covers this multiple of the backward jump's size. Without a limit, a jump of seconds could make
 * weeks of timestamps suspect.
 */
const CLOCK_JUMP_SEARCH_WINDOW_FACTOR = 100;

/**
 * A forward clock jump shows as a gap between two timestamps. The search for the forward jump that belongs to a
 * backward jump normally ends at a gap of at least the same size. But a clock may have gone far ahead in several jumps,
 * leaving no single gap that large. So a gap of 30 days always ends the search.
 */
const LONG_TIMESTAMP_GAP_MS = 30 * 86_400_000;

/**
 * A clock that is set back by 8 hours may have gone ahead in several smaller jumps, each of which left a gap between
 * timestamps. The search adds up the gaps that are at least this fraction of the backward jump, here 1 hour.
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
   * The last revision or log index in this run whose timestamp is at or before the queried time. If the whole run is
   * later, this is the position just before the run.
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

  /** `position` is a revision or a log index, and must grow with each call. Pass 0 as `timeMs` if it has no timestamp. */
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
      // The clock was wrong on one side of the backward jump. If the timestamp next to the jump on one side is
      // impossible, the clock was wrong on that side, so skip the search on the other side.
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
        // Stop at a second backward jump that is at least half as large. Any forward jump beyond it is taken to belong
        // to that second jump.
        if (pauseMs <= -backMs / 2) break;
        if (pauseMs >= backMs - CLOCK_SKEW_TOLERANCE_MS && !isInFutureOrImplausiblyOld(near(at), nowMs))
          farthest = at;
      }
      // No forward jump matches this backward jump, so the clock drifted ahead gradually or was ahead from the start.
      // Any earlier run that was searched is therefore suspect, if a clock error in it would change the answer.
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

/**
 * Finds the revision or log entry at a given time, even if clocks have jumped (rule H7 in src/RULES.md).
 *
 * The timestamps are split into runs, each of which ascends without a long gap. If time jumps backwards between two
 * runs, a clock was wrong: either it was ahead before the jump, or it was behind afterwards. The clock usually also
 * jumped forwards at the other end of that period, which shows as a gap at least as long as the backward jump.
 *
 * The runs between the backward jump and the nearest such gap are suspect, and their timestamps are ignored. The
 * nearest gap may just be idle time, however. Runs up to the farthest such gap are therefore also suspect, but only if
 * a clock error in them would change the answer.
 *
 * Example: three runs cover 10:00-10:05, 11:05-11:10 and 10:10-10:20. The one-hour jump back matches the one-hour gap,
 * so the middle run is suspect. A search for 10:07 returns all positions of that run as candidates.
 */

/**
 * Clock differences up to this size are treated as ordinary skew. The value must not change: from cluster version 4 on,
 * it affects which timestamps each member stores.
 */
export const CLOCK_SKEW_TOLERANCE_MS = 10_000;

/** The start of 2001. Earlier timestamps are implausible, because a clock that was reset starts in 1970 or 2000. */
const EARLIEST_PLAUSIBLE_TIME_MS = 978_307_200_000;

/**
 * Limits how far from a backward clock jump to look for the matching forward jump, as a multiple of the backward jump's
 * size. Without a limit, a jump of seconds could make weeks of timestamps suspect.
 */
const CLOCK_JUMP_SEARCH_WINDOW_FACTOR = 100;

/**
 * A backward clock jump is normally explained by a gap between timestamps that is at least as long as the jump. A gap
 * of this length (30 days) is enough to explain a backward jump of any size, because the clock may have gone ahead in
 * several smaller jumps.
 */
const LONG_TIMESTAMP_GAP_MS = 30 * 86_400_000;

/**
 * A clock may have gone ahead in several small forward jumps before it was set back. A gap between timestamps counts as
 * one of these forward jumps if it is at least this fraction of the backward jump.
 */
const MIN_FORWARD_CLOCK_JUMP_FRACTION = 1 / 8;

/**
 * When timestamps jump backwards, the clock is assumed to have been wrong by at most this multiple of the jump. The
 * jump understates the clock's error, because real time also passed between the two writes.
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
 * The revisions or log indexes, `first` to `last`, that may have been current at the queried time. If `isCertain`, the
 * answer is `first`.
 */
export interface PossibleRevisionsOrIndexes {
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
export function isImpossibleTime(timeMs: number, nowMs: number): boolean {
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
  #lastRevisionOrIndex = 0;

  constructor(soughtMs: number) {
    this.#targetTimestampMs = soughtMs;
  }

  /** Adds the timestamp of a revision or log index, or 0 if it has none. Positions must ascend. */
  addTimestamp(position: number, timeMs: number): void {
    this.#lastRevisionOrIndex = position;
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
   * Returns the revisions or log indexes that may have been current at the queried time. A position of 0 stands for the
   * time before the first added position.
   */
  result(nowMs: number): PossibleRevisionsOrIndexes {
    const runs = this.#ascendingTimeSpans;
    const doubted = findTimeSpansWithWrongClock(runs, this.#targetTimestampMs, nowMs);
    const before = runs.findLastIndex(
      (run, at) => !doubted[at] && run.firstTimestampMs <= this.#targetTimestampMs,
    );
    const found = runs.findIndex((run, at) => !doubted[at] && run.lastTimestampMs > this.#targetTimestampMs);
    const after = found < 0 ? runs.length : found;
    const [a, b] = [
      runs[before]?.revisionOrIndexAtTargetTime ?? 0,
      runs[after]?.revisionOrIndexAtTargetTime ?? this.#lastRevisionOrIndex,
    ];
    const isCertain = after === before || after === before + 1;
    return { first: Math.min(a, b), last: Math.max(a, b), isUnambiguous: isCertain };
  }
}

function findTimeSpansWithWrongClock(
  stamped: readonly TimeSpan[],
  soughtMs: number,
  nowMs: number,
): readonly boolean[] {
  // Treat the current time as one more timestamp, to detect a clock correction since the last write.
  const endMs = skewAdjustedTimestampMs(stamped.at(-1)?.lastTimestampMs ?? 0, nowMs);
  const runs =
    nowMs === Infinity ? stamped : [...stamped, { firstTimestampMs: endMs, lastTimestampMs: endMs }];
  const doubted = runs.map(({ firstTimestampMs }) => isImpossibleTime(firstTimestampMs, nowMs));
  const fromMs = (at: number): number => runs[at - 1]?.lastTimestampMs ?? NaN;
  const toMs = (at: number): number => runs[at]?.firstTimestampMs ?? NaN;
  for (let step = 1; step < runs.length; step++) {
    const backMs = fromMs(step) - toMs(step);
    if (backMs <= 0) continue;
    let isExplained = false;
    for (const direction of [1, -1]) {
      const [near, far] = direction < 0 ? [fromMs, toMs] : [toMs, fromMs];
      // If the timestamp just before the backward jump is impossible, the clock was wrong before the jump, so the later
      // runs need no search. Likewise, an impossible timestamp just after the jump rules out the earlier runs.
      if (isImpossibleTime(far(step), nowMs)) continue;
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
        // Stop at another backward jump that is at least half as large. The gaps beyond it explain that other jump, not
        // the one at `step`.
        if (pauseMs <= -backMs / 2) break;
        if (pauseMs >= backMs - CLOCK_SKEW_TOLERANCE_MS && !isImpossibleTime(near(at), nowMs)) farthest = at;
      }
      // No forward jump matches this backward jump, so the clock drifted ahead gradually or was ahead from the start.
      // Any of the earlier runs that were searched may be wrong.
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

/**
 * Maps times to positions in an archive. As long as timestamps ascend, the position is found from the timestamps in the
 * object names. After a clock jump, the log entries themselves are searched, with the algorithm that members use for
 * revision times (rule H7).
 *
 * In release 0.3, a revision's timestamp could be ahead of the leader's clock. This search is not affected, because it
 * uses the timestamps of log entries, which always show what the leader's clock read.
 */
import { nullIfRaftKvError } from "../../base/errors.ts";
import { commandTimestampMs } from "../../engine/kv/commands/command-codec.ts";
import {
  isInFutureOrImplausiblyOld,
  skewAdjustedTimestampMs,
  PointInTimeSearch,
  type PointInTimeSearchResult,
} from "../../engine/kv/history/time-search.ts";
import type { Entry } from "../../engine/raft/entry.ts";
import type { ReadableObjectStore } from "./archive-objects.ts";
import {
  lastIdleMarkerIndex,
  type ArchiveObject,
  type ArchivedHistory,
  type RestorableSpan,
} from "./catalogue.ts";
import { archivedEntriesAfter, type DamageByObjectName } from "./log-reading.ts";

/** A log object's name has this value as `firstTimeMs` if the timestamps of the object's entries jump backwards. */
const TIMESTAMP_MEANING_CLOCK_SET_BACK = 1;

/**
 * Computes the first and last timestamp for a log object's name. `times` are timestamps of the object's entries, in log
 * order. `knownMs` is the last timestamp if the caller already knows it, or 0.
 */
export function timesForLogObjectName(
  times: readonly number[],
  knownMs: number = 0,
): { readonly firstTimeMs: number; readonly timeMs: number } {
  const known = times.filter((each) => each > 0);
  const timeMs = knownMs || known.reduce((a, b) => skewAdjustedTimestampMs(a, b), 0);
  return {
    firstTimeMs: hasBackwardJump(known) ? TIMESTAMP_MEANING_CLOCK_SET_BACK : Math.min(known[0] ?? 0, timeMs),
    timeMs,
  };
}

/** Returns 0 for an entry without a time. */
export function entryTimestampMs({ payload }: Entry): number {
  return payload.kind === "command" ? commandTimestampMs(payload.command) : 0;
}

/** The name of each log object and base snapshot contains timestamps. Returns those timestamps, ordered by log index. */
export function entryTimestampsFromObjectNames(objects: readonly ArchiveObject[]): readonly number[] {
  return objects
    .flatMap((each) => {
      if (each.kind === "log") return [{ index: each.firstIndex - 0.5, timeMs: each.firstTimeMs }, each];
      return each.kind === "base" ? [each] : [];
    })
    .toSorted((a, b) => a.index - b.index)
    .flatMap(({ timeMs }) => timeMs || []);
}

function hasBackwardJump(times: readonly number[]): boolean {
  let reachedMs = 0;
  return times.some(
    (timeMs) => timeMs > 0 && reachedMs > (reachedMs = skewAdjustedTimestampMs(reachedMs, timeMs)),
  );
}

/** Returns whether the timestamps in a history's object names jump back, lie in the future, or are implausibly old. */
export function hasClockJumps({ objects }: Pick<ArchivedHistory, "objects">, nowMs: number): boolean {
  const times = entryTimestampsFromObjectNames(objects);
  return (
    hasBackwardJump(times) ||
    times.some((each) => each === TIMESTAMP_MEANING_CLOCK_SET_BACK || isInFutureOrImplausiblyOld(each, nowMs))
  );
}

/**
 * Returns how much time the log covers since the newest base snapshot. That part of the log cannot expire until a newer
 * snapshot is stored. The result is never negative, even if clocks jumped back.
 */
export function timeCoveredSinceNewestBaseMs({ bases, logs }: RestorableSpan): number {
  const { index = 0 } = bases.at(-1) ?? {};
  const later = logs.filter((log) => log.index > index);
  const times = later
    .flatMap((log) => [log.firstIndex > index ? log.firstTimeMs : (bases.at(-1)?.timeMs ?? 0), log.timeMs])
    .filter((each) => each > TIMESTAMP_MEANING_CLOCK_SET_BACK);
  return Math.abs((times.at(-1) ?? 0) - (times[0] ?? 0));
}

/** Returns whether the archived cluster may have been running at `timeMs`, judging by the timestamps in object names. */
export function clusterMayHaveBeenRunningAt(
  { objects }: ArchivedHistory,
  timeMs: number,
  nowMs: number,
): boolean {
  const [search, times] = [new PointInTimeSearch(timeMs), entryTimestampsFromObjectNames(objects)];
  for (const [at, each] of times.entries()) search.addTimestamp(at + 1, each);
  const { first, isUnambiguous } = search.result(nowMs);
  return !isUnambiguous || times.at(-1) === timeMs || (first > 0 && first < times.length);
}

/**
 * Searches the log entries for the range of indexes that may correspond to `timeMs`. The search is needed only if the
 * archived timestamps show that the cluster's clock has jumped. If they do not, resolves to null, and the caller can
 * rely on the timestamps in the object names. Errors of the object store propagate.
 *
 * In the result, `first` is 0 if `timeMs` precedes the archive, and `endMs` is the time of the last entry read.
 */
export async function findIndexRangeAtTime(
  store: ReadableObjectStore,
  cluster: ArchivedHistory,
  timeMs: number,
  nowMs: number,
  damaged: DamageByObjectName,
): Promise<(PointInTimeSearchResult & { readonly endMs: number }) | null> {
  if (!hasClockJumps(cluster, nowMs) && !(await hasClockJumpWithinObject(store, cluster, timeMs)))
    return null;
  const search = new PointInTimeSearch(timeMs);
  /** The gaps in the archived log. Each gap lies between the entry at index `after` and the base snapshot at index `base`. */
  const gaps: { readonly after: number; readonly base: number }[] = [];
  let [reached, reachedMs] = [-1, 0];
  for (const { bases, logs } of cluster.spans) {
    for (const base of bases) {
      if (base.index <= reached) continue;
      gaps.push({ after: reached, base: base.index });
      reached = base.index;
      reachedMs = base.timeMs;
      search.addTimestamp(reached, reachedMs);
      for await (const entries of archivedEntriesAfter(store, logs, reached, damaged)) {
        for (const entry of entries) {
          const entryMs = entryTimestampMs(entry);
          search.addTimestamp(
            (reached = entry.index),
            entryMs && (reachedMs = skewAdjustedTimestampMs(reachedMs, entryMs)),
          );
        }
      }
    }
  }
  const { first, last, isUnambiguous } = search.result(nowMs);
  if (isUnambiguous && first === 0) return { first, last, isUnambiguous, endMs: reachedMs };
  const isCutShort =
    last === reached &&
    reached < Math.max(cluster.objects.at(-1)?.index ?? 0, lastIdleMarkerIndex(cluster.markers));
  const gap = gaps.findLast(({ after, base }) => after <= last && first < base);
  return {
    first: Math.max(first, gaps[0]?.base ?? 0),
    last: Math.max(last, gap?.base ?? 0),
    endMs: reachedMs,
    isUnambiguous: isUnambiguous && !isCutShort && gap === undefined,
  };
}

/**
 * Reads the log object that covers `timeMs`, and returns whether its timestamps jump back. Release 0.3 did not record
 * such jumps in object names.
 */
async function hasClockJumpWithinObject(
  store: ReadableObjectStore,
  { spans }: ArchivedHistory,
  timeMs: number,
): Promise<boolean> {
  const log = spans
    .flatMap(({ logs }) => logs)
    .findLast(({ firstTimeMs }) => firstTimeMs > 0 && firstTimeMs <= timeMs);
  if (log === undefined) return false;
  const entries = await Array.fromAsync(
    archivedEntriesAfter(store, [log], log.firstIndex - 1, new Map()),
  ).catch(nullIfRaftKvError);
  return entries !== null && hasBackwardJump(entries.flat().map(entryTimestampMs));
}

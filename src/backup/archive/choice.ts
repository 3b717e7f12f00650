/** Chooses the cluster history and the base snapshot from which to restore a past revision or time, using the catalogue. */
import { RaftKvError } from "../../base/errors.ts";
import type { Revision } from "../../engine/kv/key-version.ts";
import type { LogIndex } from "../../engine/raft/entry.ts";
import {
  type BaseSnapshotObject,
  type ArchivedHistory,
  type RestorableSpan,
  lastIdleMarkerIndex,
  type ListedObject,
} from "./catalogue.ts";
import { describeRestorableSpans, isoTimeText, lastKeyCount } from "./coverage-text.ts";
import { historyFolder, type ParsedOriginMarkerName } from "./layout.ts";
import { hasClockJumps, clusterMayHaveBeenRunningAt, entryTimestampsFromObjectNames } from "./times.ts";
import { isInFutureOrImplausiblyOld } from "../../engine/kv/history/time-search.ts";

export type RestoreTargetPoint =
  /**
   * The state after the log entry that created this revision. An entry can create several revisions. If `cutsEntry` is
   * true, the replay stops within the entry, right after this revision, and cannot be continued.
   */
  | { readonly kind: "revision"; readonly revision: Revision; readonly cutsEntry?: boolean }
  /** The state after the last entry at or before this time. */
  | { readonly kind: "time"; readonly timeMs: number }
  | { readonly kind: "entry"; readonly index: LogIndex };

export function restorePointText(point: RestoreTargetPoint): string {
  if (point.kind === "time") return isoTimeText(point.timeMs);
  return point.kind === "revision" ? `revision ${point.revision}` : `entry ${point.index}`;
}

/** Returns the highest log index among the history's objects and idle markers. */
export function lastKnownCommittedIndex({ objects, markers }: ArchivedHistory): LogIndex {
  return Math.max(objects.at(-1)?.index ?? 0, lastIdleMarkerIndex(markers));
}

/**
 * Chooses the history to restore from `clusters`. If `clusterId` is given, only the histories that
 * match it are candidates. Throws RaftKvError "failedPrecondition" unless exactly one candidate fits:
 * - With a `point`, a candidate fits if it may contain that revision, time or entry.
 * - Without a `point`, a candidate fits if it has replaced all the other candidates.
 *
 * `known` lists every history in the archive, candidate or not. It is used to check that a requested time is
 * unambiguous.
 */
export function chooseHistoryToRestore(
  location: string,
  clusters: readonly ArchivedHistory[],
  clusterId: string | null,
  point: RestoreTargetPoint | null,
  nowMs: number = Date.now(),
  known: readonly ArchivedHistory[] = clusters,
): ArchivedHistory {
  if (clusters.length === 0) {
    const above = /^(.+)\/[\da-f]{8}-[\da-f-]{27}\/?$/.exec(location)?.[1];
    const advice = above === undefined ? "" : `. If it is the folder of one cluster, give ${above}`;
    throw new RaftKvError(
      "failedPrecondition",
      `${location} is not an archive, or has no backup yet${advice}`,
    );
  }
  const named = historiesMatchingId(clusters, clusterId);
  const found = historiesThatMayContainPoint(named, point, nowMs);
  if (found[0] !== undefined && found.length === 1) {
    const isNamed = clusterId !== null && (clusterId !== found[0].clusterId || found[0].branch === 1);
    if (!isNamed) checkTimeIsUnambiguous(found[0], clusterId === null ? known : named, point, nowMs);
    return found[0];
  }
  const what = point === null ? "the latest state" : restorePointText(point);
  const why =
    found.length > 0
      ? `has several clusters that ${what} can mean. Choose one with --from-cluster ID`
      : named.length > 0
        ? `does not cover ${what}`
        : `has no cluster ${clusterId}`;
  const hasBranches = (one: ArchivedHistory): boolean =>
    one.branch === 1 && historiesMatchingId(clusters, one.clusterId).length > 1;
  const list = (found.length > 0 ? found : clusters)
    .map((each) =>
      describeRestorableSpans(hasBranches(each) ? { ...each, clusterId: `${each.clusterId}.1` } : each),
    )
    .join("; ");
  throw new RaftKvError("failedPrecondition", `${location} ${why}: ${list}`);
}

/**
 * Filters the histories by id. "CLUSTER" matches all histories of that cluster, and "CLUSTER.1" only its first history.
 * null matches everything.
 */
export function historiesMatchingId(
  all: readonly ArchivedHistory[],
  id: string | null,
): readonly ArchivedHistory[] {
  return all.filter(
    ({ clusterId, branch }) => id === null || id === clusterId || id === `${clusterId}.${branch}`,
  );
}

/** Returns the marker that records where `child` diverged from `parent`. If there are several, the lowest index wins. */
export function findOriginMarker(
  child: ArchivedHistory,
  parent: ArchivedHistory,
): (ParsedOriginMarkerName & ListedObject) | undefined {
  const origins = child.markers
    .filter((each) => each.kind === "origin")
    .filter((each) => each.parent === historyFolder(parent));
  return origins.toSorted((a, b) => a.index - b.index)[0];
}

/**
 * Returns whether a restore of the latest state can ignore the history `other` in favour of the history `child`. There
 * are three cases:
 * - `child` has every entry of `other`.
 * - `child` belongs to a restored or forced cluster, and `other` is its parent history or never had a key.
 * - Both belong to one standby. `other` is the empty history from before the standby copied its source cluster.
 *
 * None of the cases applies if the cluster that wrote `other` is known to have kept running after `child` began.
 */
function supersedesHistory(
  child: ArchivedHistory,
  other: ArchivedHistory,
  all: readonly ArchivedHistory[],
): boolean {
  const origin = findOriginMarker(child, other);
  if (origin === undefined || findOriginMarker(other, child)?.parentLastIndex === 0) return false;
  const parents = all.filter(
    (each) => each.clusterId !== child.clusterId && (findOriginMarker(child, each)?.index ?? 0) > 0,
  );
  const isEmpty = lastKeyCount(other) === 0 && !hasRevisionMatching(other, (each) => each > 1);
  const isSuccessor = parents.length > 0 || child.clusterId === other.clusterId;
  const isGivenUp = parents.includes(other) || (isSuccessor && isEmpty);
  return lastKnownCommittedIndex(other) <= (isGivenUp ? origin.parentLastIndex : origin.index);
}

/** Returns whether the cluster archived in `history` is known to have kept running after `later` began. */
function clusterKeptRunningAfterStartOf(history: ArchivedHistory, later: ArchivedHistory): boolean {
  const endIndex = findOriginMarker(later, history)?.parentLastIndex || Infinity;
  return (
    findOriginMarker(history, later)?.parentLastIndex === 0 || lastKnownCommittedIndex(history) > endIndex
  );
}

/**
 * Returns whether `child` may have created `revision` after it diverged from `parent`. The child may have started with
 * a revision bump, so its first revision cannot be derived from the parent's.
 *
 * Example: the logs diverge after index 100, and the child's first restorable state has index 110 and revision 5000.
 * Assuming at most one revision per entry, the child started at revision 4990 or higher. So it can only have created
 * revisions above 4990.
 */
function mayHaveCreatedRevisionSinceFork(
  child: ArchivedHistory,
  parent: ArchivedHistory,
  revision: Revision,
): boolean {
  const [shared, first] = [findOriginMarker(child, parent)?.index ?? 0, child.spans[0]?.first];
  return first === undefined || first.revision - (first.index - shared) < revision;
}

/**
 * Returns true if the restore point is certainly at or before log index `index`. Only the revisions and times in object
 * names are consulted, so false can also mean unknown.
 */
export function isPointAtOrBeforeIndex(
  { objects }: ArchivedHistory,
  point: RestoreTargetPoint,
  index: LogIndex,
): boolean {
  if (point.kind === "entry") return point.index <= index;
  if (point.kind === "time" && hasClockJumps({ objects }, Infinity)) return false;
  const last = objects.filter((each) => each.kind !== "hash").findLast((each) => each.index <= index);
  return (
    last !== undefined &&
    (point.kind === "time" ? point.timeMs <= last.timeMs : point.revision <= last.revision)
  );
}

/** Returns the histories that may contain the requested restore point. A null point means the latest state. */
export function historiesThatMayContainPoint(
  clusters: readonly ArchivedHistory[],
  point: RestoreTargetPoint | null,
  nowMs: number,
): readonly ArchivedHistory[] {
  if (clusters.length === 1 || point?.kind === "entry") return clusters;
  if (point === null) {
    const latest = clusters.filter(
      (parent) => !clusters.some((child) => supersedesHistory(child, parent, clusters)),
    );
    return latest.length === 1 ? latest : clusters;
  }
  if (point.kind === "revision") {
    const reaching = clusters.filter((history) =>
      hasRevisionMatching(history, (each) => each >= point.revision),
    );
    // `reaching` has the histories that got as far as the revision. `covering` has those that also still have objects
    // at or before it.
    //
    // The candidates come from `reaching`, although some can no longer restore the revision. Without them, the restore
    // could silently pick another history, in which the same revision has different data.
    const covering = reaching.filter((history) =>
      hasRevisionMatching(history, (each) => each <= point.revision),
    );
    return reaching
      .filter((history) =>
        covering.some(
          (other) =>
            other.clusterId === history.clusterId ||
            mayHaveCreatedRevisionSinceFork(history, other, point.revision),
        ),
      )
      .filter(
        (child) =>
          !covering.some((parent) =>
            isPointAtOrBeforeIndex(parent, point, findOriginMarker(child, parent)?.index ?? 0),
          ),
      );
  }
  const writing = historiesActiveAt(clusters, point.timeMs, nowMs);
  // A cluster may have been running at the requested time without having objects for it: it was idle, or the objects
  // have expired. So besides the histories in `writing`, return every history whose cluster ran alongside one of
  // theirs.
  const isBeside = (each: ArchivedHistory, other: ArchivedHistory): boolean =>
    clusterKeptRunningAfterStartOf(each, other) ||
    (clusterKeptRunningAfterStartOf(other, each) &&
      !isPointAtOrBeforeIndex(other, point, findOriginMarker(each, other)?.index ?? 0));
  return clusters.filter((each) => writing.some((other) => each === other || isBeside(each, other)));
}

/** Throws RaftKvError "failedPrecondition" if the requested time may belong to another history than the chosen one. */
function checkTimeIsUnambiguous(
  history: ArchivedHistory,
  all: readonly ArchivedHistory[],
  point: RestoreTargetPoint | null,
  nowMs: number,
): void {
  if (point?.kind !== "time") return;
  const { timeMs } = point;
  const isShared = (other: ArchivedHistory): boolean =>
    isPointAtOrBeforeIndex(other, point, findOriginMarker(history, other)?.index ?? 0);
  const running = historiesThatMayContainPoint(all, point, nowMs).filter(
    (each) => each !== history && !isShared(each),
  );
  const earlier = (
    clusterActivityAroundTime(history, timeMs).hasEntriesUpToTargetTime || all.some(isShared)
      ? []
      : history.markers
  )
    .filter((each) => each.kind === "origin")
    .filter((origin) => origin.parentLastIndex > 0 && historyStartTimeMs(origin) > timeMs);
  const successors = all.filter((each) => {
    const origin = findOriginMarker(each, history);
    return origin !== undefined && origin.parentLastIndex > 0 && historyStartTimeMs(origin) <= timeMs;
  });
  const others = new Set([
    ...[...running, ...successors].map(historyFolder),
    ...earlier.map(({ parent }) => parent),
  ]);
  if (others.size === 0) return;
  const why = `${restorePointText(point)} may belong to cluster ${[...others].join(" or ")}`;
  throw new RaftKvError(
    "failedPrecondition",
    `${why}. Choose it with --from-cluster ID, or stay with ${history.clusterId}.${history.branch}`,
  );
}

/**
 * Returns when a history began, which the agent recorded in the history's origin marker. If the agent's clock was
 * clearly wrong, returns the marker's modification time in the storage instead.
 */
function historyStartTimeMs({ timeMs, modifiedMs }: ParsedOriginMarkerName & ListedObject): number {
  return modifiedMs && isInFutureOrImplausiblyOld(timeMs, modifiedMs) ? modifiedMs : timeMs;
}

function historiesActiveAt(
  clusters: readonly ArchivedHistory[],
  timeMs: number,
  nowMs: number,
): readonly ArchivedHistory[] {
  if (clusters.some((each) => hasClockJumps(each, nowMs))) {
    const including = clusters.filter((each) => clusterMayHaveBeenRunningAt(each, timeMs, nowMs));
    return including.length > 0 ? including : clusters;
  }
  const [latest, ...others] = clusters
    .map((each) => clusterActivityAroundTime(each, timeMs))
    .filter(({ lastActiveAtMs }) => lastActiveAtMs > 0)
    .toSorted(
      (a, b) =>
        b.lastActiveAtMs - a.lastActiveAtMs ||
        Number(b.hasEntriesUpToTargetTime) - Number(a.hasEntriesUpToTargetTime),
    );
  if (latest === undefined) return [];
  const hasBegun = latest.history.markers.every(
    (note) => note.kind !== "origin" || historyStartTimeMs(note) <= timeMs,
  );
  if (!latest.hasEntriesUpToTargetTime && !hasBegun) return clusters;
  const rivals = others.filter(
    ({ isActiveAtOrAfterTargetTime, hasEntriesUpToTargetTime }) =>
      !latest.isActiveAtOrAfterTargetTime || (isActiveAtOrAfterTargetTime && hasEntriesUpToTargetTime),
  );
  return [latest, ...rivals].map(({ history }) => history);
}

/** What the timestamps in a history's object names show about its cluster's activity before and after a queried time. */
interface ClusterActivityAroundTime {
  readonly history: ArchivedHistory;
  /** The history's latest timestamp up to the queried time; 0 if it has none. */
  readonly lastActiveAtMs: number;
  /**
   * Whether the history has a log entry at or before the queried time. Base snapshots do not count, because their
   * timestamps can predate the history. For example, a cluster restored on Friday from Monday's backup has a snapshot
   * dated Monday.
   */
  readonly hasEntriesUpToTargetTime: boolean;
  readonly isActiveAtOrAfterTargetTime: boolean;
}

function clusterActivityAroundTime(history: ArchivedHistory, timeMs: number): ClusterActivityAroundTime {
  const { objects, markers } = history;
  const times = [
    ...entryTimestampsFromObjectNames(objects),
    ...markers.flatMap((each) => (each.kind === "quiet" ? each.timeMs : [])),
  ];
  return {
    history,
    lastActiveAtMs: times.reduce((most, each) => (each <= timeMs ? Math.max(most, each) : most), 0),
    hasEntriesUpToTargetTime: objects.some(
      (each) => each.kind === "log" && each.firstTimeMs > 0 && each.firstTimeMs <= timeMs,
    ),
    isActiveAtOrAfterTargetTime: times.some((each) => each >= timeMs),
  };
}

/** Returns the earliest time that can be restored from a span, or Infinity if none of its objects has a timestamp. */
export function earliestRestorableTimeMs({ first, bases, logs }: RestorableSpan): number {
  if (first.timeMs > 0) return first.timeMs;
  const times = [...bases.map(({ timeMs }) => timeMs), ...logs.map(({ firstTimeMs }) => firstTimeMs)];
  return times.reduce((least, time) => (time > 0 ? Math.min(least, time) : least), Infinity);
}

/** Returns the last restorable range of the log that begins at or before the restore point, or null. */
export function lastSpanStartingBefore(
  { spans }: ArchivedHistory,
  point: RestoreTargetPoint,
): RestorableSpan | null {
  const found = spans.findLast((span) => {
    if (point.kind === "time") return earliestRestorableTimeMs(span) <= point.timeMs;
    return point.kind === "entry" ? span.first.index <= point.index : span.first.revision <= point.revision;
  });
  return found ?? null;
}

/**
 * Returns whether a span extends as far as `point`. Assumes that the span begins before `point`. `all` is the history
 * that contains the span, including the damaged objects.
 */
export function spanCoversRestorePoint(
  { last, logs }: RestorableSpan,
  point: RestoreTargetPoint,
  all: ArchivedHistory,
): boolean {
  if (point.kind === "entry") return point.index <= last.index;
  if (point.kind === "revision")
    return (
      point.revision <= last.revision ||
      logs.some(({ index, revision }) => index === last.index && revision === 0)
    );
  // A span that reaches the end of the archive counts as covering any later time. `archiveEndsBeforeTime` checks
  // separately that the cluster was idle from the last entry until the requested time.
  if (point.timeMs <= last.timeMs || last.index >= lastKnownCommittedIndex(all)) return true;
  return all.objects.some(
    (next) => next.kind === "log" && next.firstIndex === last.index + 1 && next.firstTimeMs > point.timeMs,
  );
}

/** Returns the newest base from which a replay can reach the restore point, or else the oldest base. */
export function chooseBaseSnapshot({ bases }: RestorableSpan, point: RestoreTargetPoint): BaseSnapshotObject {
  const isBefore = ({ index, revision, timeMs }: BaseSnapshotObject): boolean => {
    if (point.kind === "entry") return index <= point.index;
    // Restoring revision 50 means the state right after the write that created it. A base at revision 50 may be later
    // than that, because users and leases change without a new revision. So the base's revision must be lower.
    return point.kind === "revision" ? revision < point.revision : timeMs <= point.timeMs;
  };
  return (bases.findLast(isBefore) ?? bases[0]) as BaseSnapshotObject;
}

function hasRevisionMatching({ objects }: ArchivedHistory, test: (revision: Revision) => boolean): boolean {
  return objects.some((each) => each.kind !== "hash" && each.revision > 0 && test(each.revision));
}

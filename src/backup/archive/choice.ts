/** Decides from the catalogue which cluster a point in the past belongs to, and from which base it is restored. */
import { RaftKvError } from "../../base/errors.ts";
import type { Revision } from "../../engine/kv/key-version.ts";
import type { LogIndex } from "../../engine/raft/entry.ts";
import type { BaseObject, ClusterCatalogue, Span } from "./catalogue.ts";
import { coverageText, timeText } from "./coverage-text.ts";

export type ArchivePoint =
  /** Right after the entry that has made this revision. */
  | { readonly kind: "revision"; readonly revision: Revision }
  /** After the last entry at or before this time. */
  | { readonly kind: "time"; readonly timeMs: number }
  | { readonly kind: "entry"; readonly index: LogIndex };

export function pointText(point: ArchivePoint): string {
  if (point.kind === "time") return timeText(point.timeMs);
  return point.kind === "revision" ? `revision ${point.revision}` : `entry ${point.index}`;
}

/** Returns the last entry of which any object shows that it was committed. */
export function lastKnownIndex({ objects }: ClusterCatalogue): LogIndex {
  return objects.at(-1)?.index ?? 0;
}

/**
 * Returns the cluster with this id, or else the only one that the point can mean. For null, that is the one which has followed all
 * others. Throws RaftKvError "failedPrecondition" if there is none, or if it is not clear.
 */
export function chooseCluster(
  location: string,
  clusters: readonly ClusterCatalogue[],
  clusterId: string | null,
  point: ArchivePoint | null,
): ClusterCatalogue {
  if (clusters.length === 0) {
    const above = /^(.+)\/[\da-f]{8}-[\da-f-]{27}\/?$/.exec(location)?.[1];
    const advice = above === undefined ? "" : `. If it is the folder of one cluster, give ${above}`;
    throw new RaftKvError(
      "failedPrecondition",
      `${location} is not an archive, or has no backup yet${advice}`,
    );
  }
  const found =
    clusterId === null
      ? candidatesOf(clusters, point)
      : clusters.filter((each) => each.clusterId === clusterId);
  if (found[0] !== undefined && found.length === 1) return found[0];
  const what = point === null ? "the latest state" : pointText(point);
  const why =
    found.length > 0
      ? `has several clusters that ${what} can mean. Choose one with --from-cluster ID`
      : clusterId === null
        ? `does not cover ${what}`
        : `has no cluster ${clusterId}`;
  const list = (found.length > 0 ? found : clusters).map(coverageText).join("; ");
  throw new RaftKvError("failedPrecondition", `${location} ${why}: ${list}`);
}

function candidatesOf(
  clusters: readonly ClusterCatalogue[],
  point: ArchivePoint | null,
): readonly ClusterCatalogue[] {
  if (clusters.length === 1 || point?.kind === "entry") return clusters;
  if (point?.kind === "revision") {
    // A revision in a gap counts: that of another cluster is no substitute.
    return clusters.filter((cluster) => {
      const revisions = cluster.objects.flatMap((each) => (each.kind === "hash" ? [] : each.revision || []));
      return (
        revisions.some((each) => each <= point.revision) && revisions.some((each) => each >= point.revision)
      );
    });
  }
  const timeMs = point?.timeMs ?? Infinity;
  const lives = clusters.map(lifeOf).filter(({ fromMs }) => fromMs <= timeMs);
  const writing = lives.filter(({ writesFromMs, untilMs }) => writesFromMs <= timeMs && timeMs <= untilMs);
  const follows = ({ fromMs, writesFromMs }: Life, { untilMs }: Life): boolean =>
    untilMs > 0 && (untilMs < fromMs || (untilMs <= writesFromMs && writesFromMs <= timeMs));
  const successors = lives.filter((life) => lives.every((other) => other === life || follows(life, other)));
  return ([writing, successors].find(({ length }) => length > 0) ?? lives).map(({ cluster }) => cluster);
}

interface Life {
  readonly cluster: ClusterCatalogue;
  readonly fromMs: number;
  /** The base of a restored cluster may have a time of the old one. Its log shows when it ran for certain. */
  readonly writesFromMs: number;
  readonly untilMs: number;
}

function lifeOf(cluster: ClusterCatalogue): Life {
  const marks = cluster.objects.filter((each) => each.kind !== "hash").filter(({ timeMs }) => timeMs > 0);
  const times = marks.map((each) => (each.kind === "log" ? each.firstTimeMs : each.timeMs));
  const fromMs = times.reduce((a, b) => Math.min(a, b), times[0] ?? 0);
  const writesFromMs = marks.find((each) => each.kind === "log")?.firstTimeMs ?? fromMs;
  return {
    cluster,
    fromMs,
    writesFromMs,
    untilMs: marks.reduce((most, each) => Math.max(most, each.timeMs), 0),
  };
}

/** Returns the earliest time that can be restored from a span; Infinity if it has no times. */
export function startTimeMs({ first, bases, logs }: Span): number {
  if (first.timeMs > 0) return first.timeMs;
  const times = [...bases.map(({ timeMs }) => timeMs), ...logs.map(({ firstTimeMs }) => firstTimeMs)];
  return times.reduce((least, time) => (time > 0 ? Math.min(least, time) : least), Infinity);
}

/** Returns the last span that begins at or before the point; null if there is none. */
export function spanBefore({ spans }: ClusterCatalogue, point: ArchivePoint): Span | null {
  const found = spans.findLast((span) => {
    if (point.kind === "time") return startTimeMs(span) <= point.timeMs;
    return point.kind === "entry" ? span.first.index <= point.index : span.first.revision <= point.revision;
  });
  return found ?? null;
}

/** Returns whether a span that begins before the point reaches it. `all` has the damaged objects, too. */
export function reaches({ last, logs }: Span, point: ArchivePoint, all: ClusterCatalogue): boolean {
  if (point.kind === "entry") return point.index <= last.index;
  if (point.kind === "revision")
    return (
      point.revision <= last.revision ||
      logs.some(({ index, revision }) => index === last.index && revision === 0)
    );
  // A quiet cluster uploads nothing, so the end of the archive is the state at every later time.
  if (point.timeMs <= last.timeMs || last.index >= lastKnownIndex(all)) return true;
  return all.objects.some(
    (next) => next.kind === "log" && next.firstIndex === last.index + 1 && next.firstTimeMs > point.timeMs,
  );
}

/** Returns the newest base that is not after the point, or else the oldest. */
export function baseFor({ bases }: Span, point: ArchivePoint): BaseObject {
  const isBefore = ({ index, revision, timeMs }: BaseObject): boolean => {
    if (point.kind === "entry") return index <= point.index;
    // A base of the same revision may have later changes of users and leases.
    return point.kind === "revision" ? revision < point.revision : timeMs <= point.timeMs;
  };
  return (bases.findLast(isBefore) ?? bases[0]) as BaseObject;
}

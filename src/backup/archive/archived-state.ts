/** Restores the state at a point of an archive, around damaged objects where others have the same entries. */
import { RaftKvError } from "../../base/errors.ts";
import { orClose } from "../../engine/storage/fs/file-system.ts";
import { readCatalogue, readClusterCatalogue } from "./archive-objects.ts";
import { clusterCatalogueOf, type ClusterCatalogue, type Span } from "./catalogue.ts";
import {
  baseFor,
  chooseCluster,
  lastKnownIndex,
  pointText,
  reaches,
  spanBefore,
  type ArchivePoint,
} from "./choice.ts";
import { coverageText, markText, missingText } from "./coverage-text.ts";
import type { DamagedObjects } from "./log-reading.ts";
import { Replay, type ArchiveReading } from "./replay.ts";

export interface ArchivedState extends AsyncDisposable {
  readonly replay: Replay;
  /** What the user should know, such as the damaged objects that were avoided. */
  readonly warnings: readonly string[];
}

/**
 * Resolves to the state at `point`; for null, after the last entry of the archive. For `clusterId`, see chooseCluster. Rejects with
 * RaftKvError "corruption" if an object that it needs is missing or damaged, "failedPrecondition" if the archive does not cover the
 * point, and as the store.
 */
export async function openArchivedState(
  reading: ArchiveReading,
  clusterId: string | null,
  point: ArchivePoint | null,
): Promise<ArchivedState> {
  const { store } = reading;
  const cluster = chooseCluster(store.location, await readCatalogue(store), clusterId, point);
  const damaged: DamagedObjects = new Map();
  const replay = await replayTo(reading, cluster, point, damaged);
  const warnings = Array.from(damaged.values(), (why) => `${why}. Other objects were used instead`);
  const end = endWarning(cluster, point, replay);
  if (end !== null) warnings.push(end);
  return { replay, warnings, [Symbol.asyncDispose]: () => replay[Symbol.asyncDispose]() };
}

/** Returns null unless the point is a time after the last entry. The cluster may have been quiet since, or its agent dead. */
export function endWarning(
  cluster: ClusterCatalogue,
  point: ArchivePoint | null,
  { mark }: Replay,
): string | null {
  if (point?.kind !== "time" || point.timeMs <= mark.timeMs || mark.index < lastKnownIndex(cluster))
    return null;
  return `the archive ends at ${markText(mark)}. It lacks any write that came later`;
}

/** Returns what can be restored without the damaged objects. */
export function intactPart(
  { clusterId, objects }: ClusterCatalogue,
  damaged: DamagedObjects,
): ClusterCatalogue {
  return clusterCatalogueOf(
    clusterId,
    objects.filter(({ name }) => !damaged.has(name)),
  );
}

/** As openArchivedState, in a cluster that is chosen. */
export async function replayTo(
  reading: ArchiveReading,
  cluster: ClusterCatalogue,
  asked: ArchivePoint | null,
  damaged: DamagedObjects,
): Promise<Replay> {
  const point = asked ?? { kind: "entry", index: lastKnownIndex(cluster) };
  for (let all = cluster; ;) {
    const intact = intactPart(all, damaged);
    const span = spanBefore(intact, point);
    const refusal = (): RaftKvError => refusalOf(reading.store.location, all, damaged, asked, span);
    if (span === null || !reaches(span, point, all)) {
      // A listing during a merge can lack both the old objects and the new one.
      if (all !== cluster || all.gaps.length === 0) throw refusal();
      all = await listedAgain(reading, all, damaged);
      continue;
    }
    const known = damaged.size;
    const replay = await Replay.open(reading, baseFor(span, point), damaged);
    if (replay !== null) {
      const close = (): Promise<void> => replay[Symbol.asyncDispose]();
      const isThere = await orClose({ close }, () => replay.advance(span.logs, point, damaged));
      if (isThere || (point.kind === "time" && replay.mark.index === span.last.index)) return replay;
      await close();
    }
    if (damaged.size === known) throw refusal();
    all = await listedAgain(reading, all, damaged);
  }
}

/** An agent may have merged or removed objects since the listing. One that is gone is no damage if others have its entries. */
async function listedAgain(
  { store }: ArchiveReading,
  before: ClusterCatalogue,
  damaged: DamagedObjects,
): Promise<ClusterCatalogue> {
  const { objects } = await readClusterCatalogue(store, before.clusterId);
  const names = new Set(objects.map(({ name }) => name));
  const gone = before.objects.filter(({ name }) => damaged.has(name) && !names.has(name));
  return clusterCatalogueOf(before.clusterId, [...objects, ...gone]);
}

/** `span` is the last intact one before the point. */
function refusalOf(
  location: string,
  all: ClusterCatalogue,
  damaged: DamagedObjects,
  point: ArchivePoint | null,
  span: Span | null,
): RaftKvError {
  const intact = intactPart(all, damaged);
  const what = `${point === null ? "the latest state" : pointText(point)} cannot be restored from ${location}`;
  const gap = all.gaps.find(({ after }) => after?.index === span?.last.index);
  const causes =
    damaged.size > 0 ? [...damaged.values()] : gap === undefined ? [] : [missingText(all.clusterId, gap)];
  if (causes.length === 0) return new RaftKvError("failedPrecondition", `${what}: ${coverageText(intact)}`);
  const next = intact.spans.find(({ first }) => first.index > (span?.last.index ?? 0));
  const ways = [
    span === null
      ? "Nothing before it can be restored"
      : `The last state before it that can be restored is ${markText(span.last)}: use --at ${span.last.revision}`,
    ...(next === undefined ? [] : [`The next one is ${markText(next.first)}`]),
  ];
  return new RaftKvError("corruption", `${what}: ${causes.join("; ")}. ${ways.join(". ")}`);
}

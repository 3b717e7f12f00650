/**
 * Decides which objects are older than the period that is kept. Every state of the period needs only the newest base from before the
 * period, the anchor, and what follows it. Nothing expires without an intact anchor, so the last state of a quiet cluster stays.
 */
import type { ArchiveObject, BaseObject, ClusterCatalogue } from "../archive/catalogue.ts";
import type { ObjectChecks } from "./object-checks.ts";

export interface Ages {
  /** Whether every clock says that the object is from before the period. */
  isOld(object: ArchiveObject): boolean;
  /** On the clock of the storage. */
  writtenMs(object: ArchiveObject): number;
}

/** Resolves to the expired objects of `own` and of the clusters before it, in the order in which they must be deleted. */
export async function expiredObjects(
  own: ClusterCatalogue,
  others: readonly ClusterCatalogue[],
  ages: Ages,
  checks: ObjectChecks,
): Promise<readonly ArchiveObject[]> {
  const beganMs = own.objects.reduce((least, each) => Math.min(least, ages.writtenMs(each)), Infinity);
  const ended = others.filter(({ objects }) =>
    objects.every((each) => ages.isOld(each) && ages.writtenMs(each) <= beganMs),
  );
  const bases = own.spans.flatMap((span) => span.bases);
  for (const anchor of bases.filter(ages.isOld).toReversed()) {
    const expired = [...ended.flatMap(({ objects }) => objects), ...objectsBefore(anchor, own)];
    if (expired.length === 0) break;
    if (!(await checks.isIntact(anchor))) continue;
    // Bases go first. If the log went first, a base that is left would pass for the end of an earlier cluster.
    return expired.toSorted((a, b) => Number(b.kind === "base") - Number(a.kind === "base"));
  }
  return [];
}

/** Another base of the same entry stays: two agents could each choose a different one. */
function objectsBefore(anchor: BaseObject, { objects }: ClusterCatalogue): readonly ArchiveObject[] {
  return objects.filter(({ kind, index }) => (kind === "log" ? index <= anchor.index : index < anchor.index));
}

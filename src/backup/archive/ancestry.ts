/** Compares the histories of an archive with the lineage of a running cluster (rule K5). */
import {
  BEFORE_FULL_COPY_CHECKSUM,
  sampleChecksumAt,
  type LineageSample,
} from "../../engine/kv/state/lineage.ts";
import type { LogIndex } from "../../engine/raft/entry.ts";
import { type ArchiveObject, type HistoryCatalogue, lastIdleMarkerIndex } from "./catalogue.ts";

/** A member's applied index, and samples of the running checksum of its log. */
export interface AppliedLineage {
  readonly appliedIndex: LogIndex;
  readonly waypoints: readonly LineageSample[];
}

/**
 * Checks whether an archive object belongs to a member's history. Read the lineage from an up-to-date member after
 * listing the object, or a recent object would look foreign.
 */
export function checkObjectAncestry(
  object: ArchiveObject,
  { appliedIndex, waypoints }: AppliedLineage,
): "own" | "foreign" | "unknown" {
  if (object.index > appliedIndex) return "foreign";
  const waypoint = sampleChecksumAt(waypoints, object.index);
  if (waypoint === BEFORE_FULL_COPY_CHECKSUM) return "foreign";
  if (object.kind === "hash" || object.trace === undefined || waypoint === 0) return "unknown";
  return object.trace.waypoint === waypoint ? "own" : "foreign";
}

/**
 * Returns whether a folder has objects from another history. Read `member` from an up-to-date member after listing the
 * folder.
 */
export function hasForeignObjects({ objects, notes }: HistoryCatalogue, member: AppliedLineage): boolean {
  return (
    lastIdleMarkerIndex(notes) > member.appliedIndex ||
    objects.some((each) => checkObjectAncestry(each, member) === "foreign")
  );
}

/** Returns the last index that an archived history shares with the member, judging by object names; 0 if they share none. */
export function lastCommonIndex(
  { objects }: HistoryCatalogue,
  { appliedIndex, waypoints }: AppliedLineage,
): LogIndex {
  const ends = new Map(
    waypoints.map(({ checksum }, at) => [checksum, (waypoints[at + 1]?.index ?? appliedIndex + 1) - 1]),
  );
  // Stop at the first foreign object: matching objects may have been added after it, but are not a shared prefix.
  const foreign = objects.findIndex(
    (each) => each.kind !== "hash" && checkObjectAncestry(each, { appliedIndex, waypoints }) === "foreign",
  );
  return objects.slice(0, foreign + 1 || undefined).reduce((shared, each) => {
    if (sampleChecksumAt(waypoints, each.index) === BEFORE_FULL_COPY_CHECKSUM) return shared;
    const end = each.kind === "hash" ? 0 : (ends.get(each.trace?.waypoint ?? 0) ?? 0);
    return Math.max(shared, Math.min(each.index, end));
  }, 0);
}

/** Returns the last restorable range of the newest history that has this cluster id, or shares entries with the lineage. */
export function latestRelatedSpan(
  histories: readonly HistoryCatalogue[],
  clusterId: string,
  lineage: AppliedLineage,
): HistoryCatalogue["spans"][number] | undefined {
  const history = histories.findLast(
    (each) => each.clusterId === clusterId || lastCommonIndex(each, lineage) > 0,
  );
  return history?.spans.at(-1);
}

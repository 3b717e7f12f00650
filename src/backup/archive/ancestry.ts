/**
 * Checks whether archived objects come from the same log as a running cluster, by comparing lineage checksums (rule K5
 * in RULES.md).
 */
import {
  NEVER_MATCHING_LINEAGE_CHECKSUM,
  checksumOfSampleAtOrBefore,
  type LineageSample,
} from "../../engine/kv/state/lineage.ts";
import type { LogIndex } from "../../engine/raft/entry.ts";
import { type ArchiveObject, type ArchivedHistory, lastIdleMarkerIndex } from "./catalogue.ts";

/** A member's applied index, and samples of the running checksum of its log. */
export interface AppliedLineage {
  readonly appliedIndex: LogIndex;
  readonly waypoints: readonly LineageSample[];
}

/**
 * Returns "own" if an archived object comes from the member's log, and "foreign" if it comes from a diverging log. The
 * lineage must be read from an up-to-date member after the object was listed, or a recent object would look foreign.
 */
export function checkObjectAncestry(
  object: ArchiveObject,
  { appliedIndex, waypoints }: AppliedLineage,
): "own" | "foreign" | "unknown" {
  if (object.index > appliedIndex) return "foreign";
  const waypoint = checksumOfSampleAtOrBefore(waypoints, object.index);
  if (waypoint === NEVER_MATCHING_LINEAGE_CHECKSUM) return "foreign";
  if (object.kind === "hash" || object.trace === undefined || waypoint === 0) return "unknown";
  return object.trace.lastSampleChecksum === waypoint ? "own" : "foreign";
}

/**
 * Returns whether an archive folder has objects from a log that diverges from the member's. Read the lineage from an
 * up-to-date member after listing the folder, or a recent object would seem to diverge.
 */
export function hasDivergedObjects({ objects, markers }: ArchivedHistory, member: AppliedLineage): boolean {
  return (
    lastIdleMarkerIndex(markers) > member.appliedIndex ||
    objects.some((each) => checkObjectAncestry(each, member) === "foreign")
  );
}

/**
 * Returns the last index at which an archived log agrees with the member's log, or 0 if there is none. Only the
 * checksums in the object names are compared.
 */
export function lastCommonIndex(
  { objects }: ArchivedHistory,
  { appliedIndex, waypoints }: AppliedLineage,
): LogIndex {
  const ends = new Map(
    waypoints.map(({ checksum }, at) => [checksum, (waypoints[at + 1]?.index ?? appliedIndex + 1) - 1]),
  );
  // Stop at the first object from a diverging log. Later objects may match again, but they are not part of the common
  // prefix.
  const foreign = objects.findIndex(
    (each) => each.kind !== "hash" && checkObjectAncestry(each, { appliedIndex, waypoints }) === "foreign",
  );
  return objects.slice(0, foreign + 1 || undefined).reduce((shared, each) => {
    if (checksumOfSampleAtOrBefore(waypoints, each.index) === NEVER_MATCHING_LINEAGE_CHECKSUM) return shared;
    const end = each.kind === "hash" ? 0 : (ends.get(each.trace?.lastSampleChecksum ?? 0) ?? 0);
    return Math.max(shared, Math.min(each.index, end));
  }, 0);
}

/** Returns the last span of the newest history that has this cluster id, or whose checksums match `lineage` at some index. */
export function lastSpanOfSameClusterOrLineage(
  histories: readonly ArchivedHistory[],
  clusterId: string,
  lineage: AppliedLineage,
): ArchivedHistory["spans"][number] | undefined {
  const history = histories.findLast(
    (each) => each.clusterId === clusterId || lastCommonIndex(each, lineage) > 0,
  );
  return history?.spans.at(-1);
}

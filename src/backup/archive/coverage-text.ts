/** Formats the restorable ranges of an archive for messages. Times are in UTC, in a form that --at accepts. */
import type { ArchivedHistory, ArchiveGap, RestorableSpan } from "./catalogue.ts";
import { paddedIndex, type ArchivePosition, historyFolder, type HistoryName } from "./layout.ts";

export function isoTimeText(timeMs: number): string {
  return new Date(timeMs).toISOString();
}

/** Returns text such as "2026-03-01T14:05:00.000Z (revision 12)". */
export function archivePositionText({ index, revision, timeMs, mayBeLater }: ArchivePosition): string {
  const place =
    revision === 0 ? `entry ${index}` : `revision ${revision}${mayBeLater === true ? " or later" : ""}`;
  return timeMs === 0 ? place : `${isoTimeText(timeMs)} (${place})`;
}

/** Returns the value to pass to --at in order to restore the given position. */
export function restorePointArgument({ revision, timeMs, mayBeLater }: ArchivePosition): string {
  return mayBeLater === true && timeMs > 0 ? isoTimeText(timeMs) : `${revision}`;
}

export function restorableSpanText({ first, last }: RestorableSpan): string {
  return `${archivePositionText(first)} to ${archivePositionText(last)}`;
}

/** Returns the value for --from-cluster: "CLUSTER" for a cluster's first history, "CLUSTER.2" for its second, and so on. */
export function historyId({ clusterId, branch = 1 }: HistoryName): string {
  return branch === 1 ? clusterId : `${clusterId}.${branch}`;
}

/** Returns the latest key count recorded in an object name; null in an archive of release 0.3. */
export function lastKeyCount({ objects }: ArchivedHistory): number | null {
  return (
    objects.filter((each) => each.kind !== "hash").findLast(({ revision }) => revision > 0)?.trace
      ?.keyCount ?? null
  );
}

export function describeRestorableSpans(history: ArchivedHistory): string {
  const end = history.spans.at(-1)?.last.index ?? Infinity;
  const keys = lastKeyCount({ ...history, objects: history.objects.filter(({ index }) => index <= end) });
  const rest = history.gaps.at(-1)?.firstRestorableAfter === null ? ", and a gap after that" : "";
  const spans = history.spans.map(restorableSpanText).join(", and ") || "no base";
  return `cluster ${historyId(history)} has ${spans}${keys === null ? "" : `, with ${keys} keys at its end`}${rest}`;
}

/** Returns a message that names the objects whose absence causes a gap. */
export function missingObjectsText(
  clusterId: string,
  { missingIndexRange, unreplayableLogObjects }: ArchiveGap,
  branch: number = 1,
): string {
  const folder = historyFolder({ clusterId, branch });
  if (missingIndexRange === null)
    return `no base in ${folder}/base/ comes before ${unreplayableLogObjects[0]?.name}`;
  const [first, last] = missingIndexRange;
  return `${folder}/log/${paddedIndex(first)}-* is missing: no object has the entries ${first} to ${last}`;
}

/** How messages describe what an archive covers. Times are in UTC, in a form that --at accepts. */
import type { ClusterCatalogue, Gap, Span } from "./catalogue.ts";
import { folderOf, paddedIndex, type Mark } from "./layout.ts";

export function timeText(timeMs: number): string {
  return new Date(timeMs).toISOString();
}

/** Returns such as "2026-03-01T14:05:00.000Z (revision 12)". */
export function markText({ index, revision, timeMs }: Mark): string {
  const place = revision === 0 ? `entry ${index}` : `revision ${revision}`;
  return timeMs === 0 ? place : `${timeText(timeMs)} (${place})`;
}

export function spanText({ first, last }: Span): string {
  return `${markText(first)} to ${markText(last)}`;
}

export function coverageText({ clusterId, spans }: ClusterCatalogue): string {
  return `cluster ${clusterId} has ${spans.map(spanText).join(", and ") || "no base"}`;
}

/** Names what is missing, as far as the names of the other objects tell. */
export function missingText(clusterId: string, { missing, stranded }: Gap): string {
  const folder = folderOf(clusterId);
  if (missing === null) return `no base in ${folder}/base/ comes before ${stranded[0]?.name}`;
  const [first, last] = missing;
  return `${folder}/log/${paddedIndex(first)}-* is missing: no object has the entries ${first} to ${last}`;
}

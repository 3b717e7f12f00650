/** How `backup status` and `backup verify` show what an archive covers. */
import { readCatalogue } from "../../../backup/archive/archive-objects.ts";
import type { ClusterCatalogue, Gap } from "../../../backup/archive/catalogue.ts";
import { chooseCluster } from "../../../backup/archive/choice.ts";
import { markText, missingText, spanText, timeText } from "../../../backup/archive/coverage-text.ts";
import type { Mark } from "../../../backup/archive/layout.ts";
import type { ObjectStore } from "../../../backup/objects/object-store.ts";

/** Resolves to the cluster with this id, or to all. Rejects as readCatalogue and chooseCluster. */
export async function shownClusters(
  store: ObjectStore,
  clusterId: string | null,
): Promise<readonly ClusterCatalogue[]> {
  const clusters = await readCatalogue(store);
  if (clusterId === null && clusters.length > 0) return clusters;
  return [chooseCluster(store.location, clusters, clusterId, null)];
}

export type Row = readonly [label: string, text: string];

export function clusterText(clusterId: string, rows: readonly Row[]): string {
  return [`cluster ${clusterId}`, ...rows.map(([label, text]) => `  ${label.padEnd(12)}${text}`)].join("\n");
}

/** Returns the spans and the gaps in the order of the log. */
export function coverageRows({ clusterId, spans, gaps }: ClusterCatalogue): readonly Row[] {
  const rows: (readonly [index: number, row: Row])[] = [
    ...spans.map((span) => [span.first.index, ["restorable", spanText(span)]] as const),
    ...gaps.map((gap) => [(gap.after?.index ?? -1) + 0.5, ["GAP", gapText(clusterId, gap)]] as const),
  ];
  const sorted = rows.toSorted((a, b) => a[0] - b[0]).map(([, row]) => row);
  return spans.length === 0 ? [["restorable", "nothing"], ...sorted] : sorted;
}

function gapText(clusterId: string, gap: Gap): string {
  const ends = [
    ...(gap.after === null ? [] : [`after ${markText(gap.after)}`]),
    ...(gap.before === null ? [] : [`before ${markText(gap.before)}`]),
  ];
  return `${ends.join(", ") || "everything"}: ${missingText(clusterId, gap)}`;
}

export function coverageJson({ clusterId, spans, gaps }: ClusterCatalogue): object {
  return {
    clusterId,
    restorable: spans.map(({ first, last }) => ({ from: markJson(first), to: markJson(last) })),
    gaps: gaps.map((gap) => ({
      after: markJson(gap.after),
      before: markJson(gap.before),
      why: missingText(clusterId, gap),
    })),
  };
}

export function markJson(mark: Mark | null): object | null {
  if (mark === null) return null;
  return {
    index: mark.index,
    revision: mark.revision || null,
    time: mark.timeMs === 0 ? null : timeText(mark.timeMs),
  };
}

/** Formats an archive's restorable ranges and gaps for `backup status` and `backup verify`. */
import { listArchivedHistories } from "../../../backup/archive/archive-objects.ts";
import type { ArchivedHistory, ArchiveGap } from "../../../backup/archive/catalogue.ts";
import { chooseHistoryToRestore, historiesMatchingId } from "../../../backup/archive/choice.ts";
import {
  archivePositionText,
  missingObjectsText,
  restorableSpanText,
  isoTimeText,
  lastKeyCount,
} from "../../../backup/archive/coverage-text.ts";
import type { ArchivePosition } from "../../../backup/archive/layout.ts";
import type { ObjectStore } from "../../../backup/objects/object-store.ts";

/**
 * Resolves to the archived histories that match `clusterId`, or to all if it is null. Rejects with RaftKvError if there
 * are none.
 */
export async function readSelectedHistories(
  store: ObjectStore,
  clusterId: string | null,
): Promise<readonly ArchivedHistory[]> {
  const clusters = await listArchivedHistories(store);
  const named = historiesMatchingId(clusters, clusterId);
  if (named.length > 0) return named;
  return [chooseHistoryToRestore(store.location, clusters, clusterId, null)];
}

export type LabeledRow = readonly [label: string, text: string];

export function formatClusterSection(clusterId: string, rows: readonly LabeledRow[]): string {
  return [`cluster ${clusterId}`, ...rows.map(([label, text]) => `  ${label.padEnd(12)}${text}`)].join("\n");
}

/**
 * Returns the output rows for one archived cluster history, in log order: where it originated, which ranges can be
 * restored, and which are missing.
 */
export function restorableSpansAndGapsAsRows(history: ArchivedHistory): readonly LabeledRow[] {
  const { spans, gaps } = history;
  const rows: (readonly [index: number, row: LabeledRow])[] = [
    ...parentHistories(history).map(({ parent, index }) => {
      const text = index === 0 ? `not proven to continue ${parent}` : `${parent}, up to its entry ${index}`;
      return [-1, ["origin", text]] as const;
    }),
    ...spans.map((span) => [span.first.index, ["restorable", restorableSpanText(span)]] as const),
    ...gaps.map(
      (gap) => [(gap.lastRestorableBefore?.index ?? -1) + 0.5, ["GAP", gapText(history, gap)]] as const,
    ),
  ];
  const sorted = rows.toSorted((a, b) => a[0] - b[0]).map(([, row]) => row);
  return spans.length === 0 ? [["restorable", "nothing"], ...sorted] : sorted;
}

function parentHistories({
  markers,
}: ArchivedHistory): readonly { readonly parent: string; readonly index: number }[] {
  return markers
    .filter((each) => each.kind === "origin")
    .filter(({ parentLastIndex }) => parentLastIndex > 0)
    .map(({ parent, index }) => ({ parent, index }));
}

function gapText({ clusterId, branch }: ArchivedHistory, gap: ArchiveGap): string {
  const ends = [
    ...(gap.lastRestorableBefore === null ? [] : [`after ${archivePositionText(gap.lastRestorableBefore)}`]),
    ...(gap.firstRestorableAfter === null ? [] : [`before ${archivePositionText(gap.firstRestorableAfter)}`]),
  ];
  return `${ends.join(", ") || "everything"}: ${missingObjectsText(clusterId, gap, branch)}`;
}

export function restorableSpansAndGapsAsJson(history: ArchivedHistory): object {
  const { clusterId, branch, spans, gaps } = history;
  return {
    clusterId,
    history: `${clusterId}.${branch}`,
    origins: parentHistories(history),
    keys: lastKeyCount(history),
    restorable: spans.map(({ first, last }) => ({
      from: archivePositionJson(first),
      to: archivePositionJson(last),
    })),
    gaps: gaps.map((gap) => ({
      after: archivePositionJson(gap.lastRestorableBefore),
      before: archivePositionJson(gap.firstRestorableAfter),
      why: missingObjectsText(clusterId, gap, branch),
    })),
  };
}

export function archivePositionJson(mark: ArchivePosition | null): object | null {
  if (mark === null) return null;
  return {
    index: mark.index,
    revision: mark.revision || null,
    time: mark.timeMs === 0 ? null : isoTimeText(mark.timeMs),
  };
}

import type { ArchivedHistory } from "../../../backup/archive/catalogue.ts";
import { formatSize } from "../../../base/config/amounts.ts";
import {
  ARCHIVE_ARGUMENT,
  ARCHIVE_OPTIONS,
  FROM_CLUSTER_OPTION,
  archiveCliArguments,
  openArchiveObjectStore,
} from "../../shared/archive/archive-options.ts";
import { defineCommand } from "../../shared/command.ts";
import { verdictResult } from "../../shared/result.ts";
import {
  formatClusterSection,
  restorableSpansAndGapsAsJson,
  restorableSpansAndGapsAsRows,
  readSelectedHistories,
  type LabeledRow,
} from "./coverage.ts";
import { historyId, lastKeyCount, isoTimeText } from "../../../backup/archive/coverage-text.ts";
import { knownIdleUntilMs } from "../../../backup/archive/quiet-time.ts";
import { historiesThatMayContainPoint } from "../../../backup/archive/choice.ts";
import { commandToSaveLatestState } from "../../../backup/archive/choice-advice.ts";
import { formatDuration } from "../../../base/format.ts";
import { IGNORED_CONNECTION_OPTIONS } from "../../shared/connection/connection-options.ts";

export const backupStatusCommand = defineCommand({
  name: "backup status",
  summary: "Show which times an archive can restore, its lag, its size and any gaps",
  details:
    'The command reads only the names of the objects. "raftkv backup verify" reads their content. The exit code is 1 if ' +
    "the latest state of a cluster cannot be restored.",
  arguments: { archive: ARCHIVE_ARGUMENT },
  options: { "from-cluster": FROM_CLUSTER_OPTION, ...ARCHIVE_OPTIONS },
  sharedOptions: IGNORED_CONNECTION_OPTIONS,
  examples: ["backup status /mnt/backups/raftkv", "backup status s3://backups/raftkv --json"],
  async run({ archive, ...values }) {
    const store = await openArchiveObjectStore(archive, values, "read");
    const clusters = await readSelectedHistories(store, values["from-cluster"]);
    const nowMs = Date.now();
    const ok = clusters.every(
      ({ spans, gaps }) => spans.length > 0 && gaps.at(-1)?.firstRestorableAfter !== null,
    );
    const texts = clusters.map((cluster) =>
      formatClusterSection(historyId(cluster), historyStatusRows(cluster, nowMs)),
    );
    const needsChoice = historiesThatMayContainPoint(clusters, null, nowMs).length > 1;
    if (needsChoice) texts.push(multipleHistoriesWarning(clusters, archiveCliArguments(archive, values)));
    const json = {
      needsChoice,
      ok,
      archive,
      bytes: clusters.reduce((sum, { bytes }) => sum + bytes, 0),
      clusters: clusters.map((cluster) => historyStatusJson(cluster, nowMs)),
    };
    return verdictResult(ok, texts.join("\n\n"), json);
  },
});

/**
 * Returns a warning that lists a restore command for each cluster history in the archive, most recently active first.
 * The user must choose, because the archive does not record which cluster is still running.
 */
function multipleHistoriesWarning(
  clusters: readonly ArchivedHistory[],
  archiveArguments: readonly string[],
): string {
  const lines = clusters
    .filter(({ spans }) => spans.length > 0)
    .toSorted((a, b) => lastActiveAtMs(b) - lastActiveAtMs(a))
    .map(
      (each, at) =>
        `  ${at === 0 ? "the most recent" : "an earlier one"}: ${commandToSaveLatestState(each, archiveArguments)}`,
    );
  return [
    "warning: The latest state can mean several of these, so a restore needs --from-cluster. It leaves out the writes that only the others have.",
    ...lines,
  ].join("\n");
}

/**
 * Returns when the archived cluster was last active. Markers count as activity too, because a newly restored cluster
 * has no archived writes yet, only a marker that names its origin.
 */
function lastActiveAtMs({ spans, markers }: ArchivedHistory): number {
  return Math.max(spans.at(-1)?.last.timeMs ?? 0, ...markers.map(({ timeMs }) => timeMs));
}

function historyStatusRows(cluster: ArchivedHistory, nowMs: number): readonly LabeledRow[] {
  const age = lastWriteAgeMs(cluster, nowMs);
  const { bases, logObjects } = countObjectsByKind(cluster);
  const lag = age === null ? "unknown" : `the last archived write is ${formatDuration(age)} old`;
  const quiet = formatWhenClusterLastSeenIdle(cluster, nowMs);
  return [
    ...restorableSpansAndGapsAsRows(cluster),
    ...(quiet === null ? [] : [["quiet", `no further write until ${quiet}`] as const]),
    ...(lastKeyCount(cluster) === null ? [] : [["keys", `${lastKeyCount(cluster)}`] as const]),
    ["lag", lag],
    ["size", `${formatSize(cluster.bytes)}; bases: ${bases}, log objects: ${logObjects}`],
  ];
}

function historyStatusJson(cluster: ArchivedHistory, nowMs: number): object {
  return {
    ...restorableSpansAndGapsAsJson(cluster),
    lastWriteAgeMs: lastWriteAgeMs(cluster, nowMs),
    quietUntil: formatWhenClusterLastSeenIdle(cluster, nowMs),
    bytes: cluster.bytes,
    ...countObjectsByKind(cluster),
  };
}

function formatWhenClusterLastSeenIdle(cluster: ArchivedHistory, nowMs: number): string | null {
  const timeMs = knownIdleUntilMs(cluster, nowMs);
  return timeMs === 0 || cluster.gaps.at(-1)?.firstRestorableAfter === null ? null : isoTimeText(timeMs);
}

function lastWriteAgeMs({ spans }: ArchivedHistory, nowMs: number): number | null {
  const timeMs = spans.at(-1)?.last.timeMs ?? 0;
  return timeMs === 0 ? null : Math.max(0, nowMs - timeMs);
}

function countObjectsByKind({ objects }: ArchivedHistory): {
  readonly bases: number;
  readonly logObjects: number;
} {
  const count = (wanted: string): number => objects.filter(({ kind }) => kind === wanted).length;
  return { bases: count("base"), logObjects: count("log") };
}

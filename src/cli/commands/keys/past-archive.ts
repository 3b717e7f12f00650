/** Opens a backup archive as the source of a command that reads the past. */
import { ArchiveHistorySource } from "../../../backup/archive/archive-history-source.ts";
import { listArchivedHistories } from "../../../backup/archive/archive-objects.ts";
import type { ArchivedHistory } from "../../../backup/archive/catalogue.ts";
import { chooseHistoryToRestore } from "../../../backup/archive/choice.ts";
import { historyId } from "../../../backup/archive/coverage-text.ts";
import type { RevisionHistorySource } from "../../../backup/undo/history-source.ts";
import type { RevisionOrTime } from "../../../backup/undo/past-point.ts";
import {
  archiveReadContextForCli,
  openArchiveAt,
  type RestoreFlagValues,
} from "../../shared/archive/restore-options.ts";
import { ProgressLine } from "../../shared/progress-line.ts";
import { printNotice } from "../../shared/terminal.ts";

export type ArchivedHistoryChooser = (
  location: string,
  clusters: readonly ArchivedHistory[],
) => ArchivedHistory | Promise<ArchivedHistory>;

/** `choose` picks one of the archived clusters. If it is null, the cluster is the one that a restore to `point` would use. */
export async function openArchivedHistory(
  location: string,
  values: Omit<RestoreFlagValues, "at">,
  point: RevisionOrTime | null,
  cleanup: AsyncDisposableStack,
  choose: ArchivedHistoryChooser | null,
  signal?: AbortSignal,
): Promise<RevisionHistorySource> {
  const store = await openArchiveAt(location, values, point, signal);
  const clusters = await listArchivedHistories(store);
  const cluster =
    choose === null
      ? chooseHistoryToRestore(store.location, clusters, values["from-cluster"], point)
      : await choose(store.location, clusters);
  const others = clusters
    .filter((each) => each !== cluster)
    .map((each) =>
      each.clusterId === cluster.clusterId ? `${each.clusterId}.${each.branch}` : historyId(each),
    );
  if (others.length > 0) {
    await printNotice(
      `reading cluster ${historyId(cluster)} of the archive. --from-cluster reads another: ${others.join(", ")}`,
    );
  }
  const reading = { store, ...archiveReadContextForCli(cleanup.use(new ProgressLine()), signal) };
  return cleanup.use(
    new ArchiveHistorySource(reading, cluster, (warning) => void printNotice(`warning: ${warning}`)),
  );
}

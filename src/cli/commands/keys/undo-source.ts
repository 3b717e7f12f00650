/**
 * Chooses which data `undo --from` reads, because an archive can hold the histories of several clusters. By default,
 * only the history of the running cluster is accepted. The user can name another with --from-cluster.
 */
import {
  checkObjectAncestry,
  lastCommonIndex,
  type AppliedLineage,
} from "../../../backup/archive/ancestry.ts";
import type { ArchivedHistory } from "../../../backup/archive/catalogue.ts";
import { chooseHistoryToRestore, isPointAtOrBeforeIndex } from "../../../backup/archive/choice.ts";
import { describeRestorableSpans, historyId } from "../../../backup/archive/coverage-text.ts";
import type { RevisionOrTime } from "../../../backup/undo/past-point.ts";
import {
  resolvePastPoint,
  type ResolvedRevision,
  type RevisionHistorySource,
  newestRevision,
} from "../../../backup/undo/history-source.ts";
import type { UndoGoal } from "../../../backup/undo/undo.ts";
import { RaftKvError } from "../../../base/errors.ts";

const FOREIGN_CLUSTER_ADVICE =
  "To copy keys from another cluster, give --from-cluster ID with --prefix and --to";

export interface RunningClusterLineage extends AppliedLineage {
  readonly clusterId: string;
}

/**
 * Chooses the archived history from which an undo reads the old values. Throws RaftKvError.
 *
 * `undo --to` copies a past state of the keys, so it may read the history of another cluster. `undo REVISION` needs the
 * running cluster's own history, because in another cluster the same revision number means a different write.
 */
export function chooseArchivedHistoryForUndo(
  location: string,
  histories: readonly ArchivedHistory[],
  running: RunningClusterLineage,
  namedId: string | null,
  { kind, point }: { readonly kind: UndoGoal["kind"]; readonly point: RevisionOrTime },
): ArchivedHistory {
  if (namedId !== null || histories.length === 0) {
    const named = chooseHistoryToRestore(location, histories, namedId, point);
    if (kind === "to" || isHistoryOfCluster(named, running)) return named;
    throw archiveOfOtherClusterError(
      `a revision of cluster ${historyId(named)} cannot be undone in cluster ${running.clusterId}, which has another history`,
    );
  }
  const own = histories.filter(({ clusterId }) => clusterId === running.clusterId);
  if (own.length === 0)
    throw archiveOfOtherClusterError(
      `${location} is not an archive of the running cluster ${running.clusterId}, but of ${histories.map(historyId).join(", ")}`,
    );
  const usable = own.filter((each) => {
    const shared = lastCommonIndex(each, running);
    // `shared` is the last index that this history is known to share with the running cluster. If it is 0, no lineage
    // checksum proves that the cluster continues this history, so accept only the newest history (highest `branch`).
    // The backup agent abandoned the older ones because it could not confirm that the cluster continued them.
    if (isHistoryOfCluster(each, running))
      return shared > 0 || own.every(({ branch }) => branch <= each.branch);
    return kind === "to" && isPointAtOrBeforeIndex(each, point, shared);
  });
  if (usable.length > 0) return chooseHistoryToRestore(location, usable, null, point, Date.now(), histories);
  throw archiveOfOtherClusterError(
    `the running cluster has another history than ${location}: ${own.map(describeRestorableSpans).join("; ")}`,
  );
}

export function isHistoryOfCluster(
  { clusterId, objects }: ArchivedHistory,
  running: RunningClusterLineage,
): boolean {
  return (
    clusterId === running.clusterId &&
    objects.every((each) => checkObjectAncestry(each, running) !== "foreign")
  );
}

/**
 * Resolves to true if the archive's last revision has the same timestamp in the running cluster. That shows that the
 * archive belongs to this cluster, even when there are no lineage checksums to compare.
 *
 * Without a match, it rejects with RaftKvError. But if the user gave --from-cluster (`isNamed`), it resolves to false
 * in two cases:
 * - The command is `undo --to`, which may read another cluster's history.
 * - The cluster has compacted that revision, so there is nothing to compare.
 */
export async function verifySameClusterByTimestamp(
  archive: RevisionHistorySource,
  cluster: RevisionHistorySource,
  isNamed: boolean,
  kind: UndoGoal["kind"],
): Promise<boolean> {
  const revision = await newestRevision(archive);
  const [archived, running] = [
    await archive.lookUpRevisionTime({ revision }),
    await cluster.lookUpRevisionTime({ revision }),
  ];
  if (running.outcome === "found" && running.timeMs === archived.timeMs) return true;
  if (isNamed && (kind === "to" || running.outcome === "compacted")) return false;
  throw archiveOfOtherClusterError(
    `the archive may have another history: the running cluster does not confirm its last revision, ${revision}`,
  );
}

/**
 * Resolves `point`, a time or a revision, to a revision that the archive contains. The archive must belong to the
 * running cluster. A time is looked up in the cluster if possible, because the cluster also knows the writes that are
 * not archived yet.
 */
export async function resolveToArchivedRevision(
  archive: RevisionHistorySource,
  cluster: RevisionHistorySource,
  point: RevisionOrTime,
): Promise<ResolvedRevision> {
  const known = point.kind === "time" ? await cluster.lookUpRevisionTime({ timeMs: point.timeMs }) : null;
  if (known?.outcome !== "found") return resolvePastPoint(archive, point);
  await resolvePastPoint(archive, { kind: "revision", revision: known.revision });
  return resolvePastPoint(cluster, point);
}

function archiveOfOtherClusterError(problem: string): RaftKvError {
  return new RaftKvError("failedPrecondition", `${problem}. ${FOREIGN_CLUSTER_ADVICE}`);
}

/**
 * Checks whether a member's former files, such as those that it has set aside, contain writes that the running cluster
 * lacks. It compares only lineages (rule K5), and reads no keys or values.
 */
import { nullIfRaftKvError } from "../../../base/errors.ts";
import { MIN_VERSION_FOR_LINEAGE } from "../../kv/cluster-version.ts";
import type { StateReader } from "../../kv/state-reader.ts";
import { LineageRecorder, checksumOfSampleAtOrBefore, type LineageSample } from "../../kv/state/lineage.ts";
import type { LogIndex } from "../../raft/entry.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { readCommitHint } from "../log/commit-files.ts";
import { clusterVersionAt } from "../raised-format.ts";
import { localFileChunkReader, readNewestStateFile } from "../rebuild/file-source.ts";
import { isServerDataFile, DIVERGED_MARKER_FILE, type ServerPaths } from "../server-files.ts";
import { loadServerFilesExceptSegments } from "./server-recovery.ts";
import { hasLeftoverSnapshotAheadOfLog } from "./surviving-files.ts";

export interface LineageOfSetAsideFiles {
  /**
   * If true, the files must be kept unless their lineage provably matches the running cluster's.
   *
   * It is false for files that belong to the running cluster and are not marked as diverged. They need no proof,
   * because a majority of that cluster still has every committed entry, provided that its disks were not rolled back.
   */
  readonly requiresLineageMatch: boolean;
  /**
   * The log index up to which the lineages are compared. Normally it is the last entry known to be committed. With
   * `requiresLineageMatch` it is the last command in the log, because the leader may have acknowledged that write
   * before this member learned of its commit.
   */
  readonly lastIndexToCompareWithCluster: LogIndex;
  readonly lineageSamples: readonly LineageSample[];
}

/**
 * Reads the lineage of files that a member no longer uses. `clusterId` is the id of the running cluster. If it is null,
 * `requiresLineageMatch` is set, as for files of another cluster. Rejects with RaftKvError if the directory cannot be
 * read.
 */
export async function readLineageOfSetAsideFiles(
  fs: FileSystem,
  files: ServerPaths,
  clusterId: string | null,
): Promise<LineageOfSetAsideFiles> {
  const names = (await fs.listDirectory(files.directory)) ?? [];
  const owner = (await readNewestStateFile(localFileChunkReader(fs, files)))?.identity.clusterId ?? clusterId;
  const needsProof = clusterId === null || owner !== clusterId || names.includes(DIVERGED_MARKER_FILE);
  const content = await loadServerFilesExceptSegments(fs, files).catch(nullIfRaftKvError);
  const hint = owner === null ? null : await readCommitHint(fs, files.directory, owner);
  if (content === null || hasLeftoverSnapshotAheadOfLog(content)) {
    // The commit hint still identifies the committed entries. It proves nothing about later ones.
    const sample = needsProof ? undefined : hint?.lineage;
    return {
      requiresLineageMatch: needsProof,
      lastIndexToCompareWithCluster: names.some(isServerDataFile) ? (sample?.index ?? Infinity) : 0,
      lineageSamples: sample === undefined ? [] : [sample],
    };
  }
  const { stateFileContent, snapshot, log } = content;
  const base = snapshot?.info.position.index ?? 0;
  const entries = log.entries.filter(({ index }) => index > base);
  const recorder = new LineageRecorder(snapshot?.state.lineage);
  for (const entry of entries) {
    const version = Math.max(
      stateFileContent.identity.firstVersion ?? 0,
      clusterVersionAt(stateFileContent.raisedAt, entry.index),
    );
    if (version >= MIN_VERSION_FOR_LINEAGE) recorder.add(entry);
  }
  const last = entries.findLast(({ index, term, payload }) =>
    needsProof ? payload.kind === "command" : term === hint?.term && index <= hint.index,
  );
  return {
    requiresLineageMatch: needsProof,
    lastIndexToCompareWithCluster: last?.index ?? base,
    lineageSamples: recorder.current.samples,
  };
}

/**
 * Returns whether a member's former files may contain writes that the running cluster lacks. If so, they stay until an
 * operator discards them. `isCaughtUp` says that the member should have applied everything that was committed before.
 */
export function mayHaveWritesMissingFromCluster(
  { requiresLineageMatch, lastIndexToCompareWithCluster, lineageSamples }: LineageOfSetAsideFiles,
  { appliedIndex, lineage }: Pick<StateReader, "appliedIndex" | "lineage">,
  isCaughtUp: boolean = false,
): boolean {
  if (lastIndexToCompareWithCluster === 0) return false;
  if (isCaughtUp && lineageSamples.length > 0 && lastIndexToCompareWithCluster > appliedIndex) return true;
  const common = Math.min(lastIndexToCompareWithCluster, appliedIndex);
  const former = checksumOfSampleAtOrBefore(lineageSamples, common);
  const present = checksumOfSampleAtOrBefore(lineage.samples, common);
  if (former === 0 || present === 0) return requiresLineageMatch;
  return former !== present || (requiresLineageMatch && lastIndexToCompareWithCluster > appliedIndex);
}

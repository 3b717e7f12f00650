/**
 * Compares lineages (rule K5) to find out whether unused files have writes that the running cluster lacks. Reads no
 * keys or values.
 */
import { nullIfRaftKvError } from "../../../base/errors.ts";
import { MIN_VERSION_FOR_LINEAGE } from "../../kv/cluster-version.ts";
import type { StateReader } from "../../kv/state-reader.ts";
import { LineageRecorder, sampleChecksumAt, type LineageSample } from "../../kv/state/lineage.ts";
import type { LogIndex } from "../../raft/entry.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { readCommitHint } from "../log/commit-files.ts";
import { clusterVersionAt } from "../raised-format.ts";
import { localSource, readLatestState } from "../rebuild/file-source.ts";
import { isServerDataFile, DIVERGED_MARKER_FILE, type ServerPaths } from "../server-files.ts";
import { readServerWithoutSegments } from "./server-recovery.ts";
import { hasNewerUnlistedSnapshot } from "./surviving-files.ts";

export interface FormerHistory {
  /**
   * Whether the files may be discarded only if their lineage is shown to match the running cluster's. No such proof is
   * needed if the files belong to the running cluster and are not marked as diverged. A majority of that cluster then
   * has every committed entry, unless its disks were rolled back.
   */
  readonly requiresLineageMatch: boolean;
  /**
   * The log index up to which the lineages are compared. Normally it is the last entry known to be committed. With
   * `requiresLineageMatch` it is the last command in the log, because the leader may have acknowledged that write
   * before this member learned of its commit.
   */
  readonly compareThroughIndex: LogIndex;
  readonly lineageSamples: readonly LineageSample[];
}

/**
 * Reads the lineage of files that a member no longer uses. `clusterId` is the id of the running cluster. If it is null,
 * the result always has `requiresLineageMatch` set. Rejects with RaftKvError if the directory cannot be read.
 */
export async function readFormerHistory(
  fs: FileSystem,
  files: ServerPaths,
  clusterId: string | null,
): Promise<FormerHistory> {
  const names = (await fs.listDirectory(files.directory)) ?? [];
  const owner = (await readLatestState(localSource(fs, files)))?.identity.clusterId ?? clusterId;
  const needsProof = clusterId === null || owner !== clusterId || names.includes(DIVERGED_MARKER_FILE);
  const content = await readServerWithoutSegments(fs, files).catch(nullIfRaftKvError);
  if (content === null || hasNewerUnlistedSnapshot(content))
    return {
      requiresLineageMatch: needsProof,
      compareThroughIndex: names.some(isServerDataFile) ? Infinity : 0,
      lineageSamples: [],
    };
  const { state, snapshot, log } = content;
  const base = snapshot?.info.position.index ?? 0;
  const entries = log.entries.filter(({ index }) => index > base);
  const recorder = new LineageRecorder(snapshot?.state.lineage);
  for (const entry of entries) {
    const version = Math.max(state.identity.firstVersion ?? 0, clusterVersionAt(state.raisedAt, entry.index));
    if (version >= MIN_VERSION_FOR_LINEAGE) recorder.add(entry);
  }
  const hint = await readCommitHint(fs, files.directory, state.identity.clusterId);
  const last = entries.findLast(({ index, term, payload }) =>
    needsProof ? payload.kind === "command" : term === hint?.term && index <= hint.index,
  );
  return {
    requiresLineageMatch: needsProof,
    compareThroughIndex: last?.index ?? base,
    lineageSamples: recorder.current.samples,
  };
}

/**
 * Returns whether unused files may contain writes that the running cluster lacks. Such files stay until an operator
 * discards them.
 */
export function mayHaveWritesClusterLacks(
  { requiresLineageMatch, compareThroughIndex, lineageSamples }: FormerHistory,
  { appliedIndex, lineage }: Pick<StateReader, "appliedIndex" | "lineage">,
): boolean {
  if (compareThroughIndex === 0) return false;
  const common = Math.min(compareThroughIndex, appliedIndex);
  const former = sampleChecksumAt(lineageSamples, common);
  const present = sampleChecksumAt(lineage.samples, common);
  if (former === 0 || present === 0) return requiresLineageMatch;
  return former !== present || (requiresLineageMatch && compareThroughIndex > appliedIndex);
}

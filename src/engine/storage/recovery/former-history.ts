/**
 * Compares lineages (rule K5) to find out whether unused files have writes that the running cluster lacks. Reads no
 * keys or values.
 */
import { nullIfExpected } from "../../../base/errors.ts";
import { LINEAGE_VERSION } from "../../kv/cluster-version.ts";
import type { StateReader } from "../../kv/state-reader.ts";
import { LineageRecorder, sampleChecksumAt, type LineageSample } from "../../kv/state/lineage.ts";
import type { LogIndex } from "../../raft/entry.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { readCommitHint } from "../log/commit-files.ts";
import { clusterVersionAt } from "../raised-format.ts";
import { localSource, readLatestState } from "../rebuild/file-source.ts";
import { isServerData, DIVERGED_MARKER_FILE, type ServerFiles } from "../server-files.ts";
import { readWithoutSegments } from "./server-recovery.ts";
import { hasNewerUnlistedSnapshot } from "./surviving-files.ts";

export interface FormerHistory {
  /**
   * Whether the lineages must be shown to match before the files are discarded. False if the files belong to the
   * running cluster and are not marked as diverged. That cluster's majority has every committed entry, unless its disks
   * were rolled back.
   */
  readonly requiresLineageMatch: boolean;
  /**
   * The log index up to which the lineages are compared. Normally it is the last entry known to be committed. With
   * `requiresLineageMatch` it is the last command in the log, because the leader may have acknowledged that write
   * before this member learned of its commit.
   */
  readonly index: LogIndex;
  readonly lineageSamples: readonly LineageSample[];
}

/**
 * Reads the lineage of files that a member no longer uses. `clusterId` is the id of the running cluster. If it is
 * null, the lineages must match whichever cluster the files belong to. Rejects with RaftKvError if the directory cannot
 * be read.
 */
export async function readFormerHistory(
  fs: FileSystem,
  files: ServerFiles,
  clusterId: string | null,
): Promise<FormerHistory> {
  const names = (await fs.listDirectory(files.directory)) ?? [];
  const owner = (await readLatestState(localSource(fs, files)))?.identity.clusterId ?? clusterId;
  const needsProof = clusterId === null || owner !== clusterId || names.includes(DIVERGED_MARKER_FILE);
  const content = await readWithoutSegments(fs, files).catch(nullIfExpected);
  if (content === null || hasNewerUnlistedSnapshot(content))
    return {
      requiresLineageMatch: needsProof,
      index: names.some(isServerData) ? Infinity : 0,
      lineageSamples: [],
    };
  const { state, snapshot, log } = content;
  const base = snapshot?.info.position.index ?? 0;
  const entries = log.entries.filter(({ index }) => index > base);
  const recorder = new LineageRecorder(snapshot?.state.lineage);
  for (const entry of entries) {
    const version = Math.max(state.identity.firstVersion ?? 0, clusterVersionAt(state.raisedAt, entry.index));
    if (version >= LINEAGE_VERSION) recorder.add(entry);
  }
  const hint = await readCommitHint(fs, files.directory, state.identity.clusterId);
  const last = entries.findLast(({ index, term, payload }) =>
    needsProof ? payload.kind === "command" : term === hint?.term && index <= hint.index,
  );
  return {
    requiresLineageMatch: needsProof,
    index: last?.index ?? base,
    lineageSamples: recorder.current.samples,
  };
}

/**
 * Returns whether unused files may contain writes that the running cluster lacks. Such files stay until an operator
 * discards them.
 */
export function mayHaveWritesClusterLacks(
  { requiresLineageMatch, index, lineageSamples }: FormerHistory,
  { appliedIndex, lineage }: Pick<StateReader, "appliedIndex" | "lineage">,
): boolean {
  if (index === 0) return false;
  const common = Math.min(index, appliedIndex);
  const former = sampleChecksumAt(lineageSamples, common);
  const present = sampleChecksumAt(lineage.samples, common);
  if (former === 0 || present === 0) return requiresLineageMatch;
  return former !== present || (requiresLineageMatch && index > appliedIndex);
}

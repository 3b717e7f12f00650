/**
 * Maps cluster versions to file format numbers. Earlier releases check the format first, so they report a newer file as
 * unsupported instead of damaged.
 *
 * The highest cluster version in the log or the snapshot determines the state file's format (rule V3). The format is
 * raised before the entry with the new version is appended, and lowered again if a leader replaces that entry.
 */
import { FIRST_CLUSTER_VERSION, MAX_SUPPORTED_CLUSTER_VERSION } from "../kv/cluster-version.ts";
import { decodeCommand, mayChangeClusterInfo } from "../kv/commands/command-codec.ts";
import type { Entry, LogIndex } from "../raft/entry.ts";
import { CLUSTER_V1_FILE_FORMAT } from "./server-files.ts";

/** The log indexes at which the cluster version was raised, one for each version above the first. */
export type ClusterUpgradeIndexes = readonly LogIndex[];

export function fileFormatForClusterVersion(version: number): number {
  return CLUSTER_V1_FILE_FORMAT + version - FIRST_CLUSTER_VERSION;
}

export const NEWEST_FILE_FORMAT = fileFormatForClusterVersion(MAX_SUPPORTED_CLUSTER_VERSION);

/** Returns the cluster version after the entry at `index`. */
export function clusterVersionAt(raisedAt: ClusterUpgradeIndexes = [], index: LogIndex = Infinity): number {
  return FIRST_CLUSTER_VERSION + raisedAt.filter((at) => at <= index).length;
}

/**
 * Returns the list `before`, extended to show that the entry or snapshot at `index` has cluster version `version`. The
 * list has one element per version, so a jump from version 1 to 3 at index 70 appends 70 twice.
 */
export function extendClusterUpgradeIndexes(
  version: number,
  index: LogIndex,
  before?: ClusterUpgradeIndexes,
): ClusterUpgradeIndexes | undefined {
  const steps = Math.min(version, MAX_SUPPORTED_CLUSTER_VERSION) - clusterVersionAt(before);
  return steps > 0 ? [...(before ?? []), ...Array<LogIndex>(steps).fill(index)] : before;
}

/**
 * `raisedAt` lists the log indexes at which the cluster version was raised. Returns that list as it will be after
 * `entries` are written. The entries may raise the version, or overwrite an entry that raised it. Returns the same
 * array if nothing changes.
 */
export function clusterUpgradeIndexesAfterAppend(
  raisedAt: ClusterUpgradeIndexes | undefined,
  entries: readonly Entry[],
): ClusterUpgradeIndexes | undefined {
  const first = entries[0]?.index ?? Infinity;
  let after = raisedAt;
  if (after !== undefined && (after.at(-1) ?? 0) >= first) {
    const kept = after.filter((at) => at < first);
    after = kept.length === 0 ? undefined : kept;
  }
  if (clusterVersionAt(after) >= MAX_SUPPORTED_CLUSTER_VERSION) return after;
  for (const { index, payload } of entries) {
    if (payload.kind !== "command" || !mayChangeClusterInfo(payload.command)) continue;
    const command = decodeCommand(payload.command);
    if (command.kind === "clusterInfo" && command.change.kind === "version")
      after = extendClusterUpgradeIndexes(command.change.version, index, after);
  }
  return after;
}

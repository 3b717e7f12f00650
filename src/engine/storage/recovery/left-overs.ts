/**
 * Decides whether to delete or set aside the files that the state file does not list. After a crash, such files are
 * redundant. After an operator's mistake, such as restoring an old state file, they may be the last copy of their data
 * (rule P15).
 */
import { SEGMENT_PARTS } from "../../kv/store/value-segment.ts";
import type { LogIndex } from "../../raft/entry.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { CLEAN_STOP_FILE } from "../log/commit-files.ts";
import { readFragment } from "../rebuild/log-fragment.ts";
import { hasUnfinishedSetAside, setAside, setAsideGarbageCollectedFiles } from "../rebuild/set-aside.ts";
import { nullIfUnreadable } from "../read-outcome.ts";
import { corruptFileError, unusableFileError } from "../refusal.ts";
import {
  isLogFile,
  isServerDataFile,
  isSegmentFile,
  logFileName,
  snapshotIndexOf,
  segmentFileName,
  type ServerPaths,
} from "../server-files.ts";
import type { StateFileContent } from "../state-file.ts";
import { firstRecordOf } from "../text-record.ts";
import { readRequiredFile, type RecoveredLog } from "./log-recovery.ts";
import { removeFile } from "../fs/removal.ts";

/** Large enough for a snapshot's first line, which lists all members. */
const MAX_HEADER_BYTES = 16 * 1024;

export interface LeftoverFiles {
  readonly names: readonly string[];
  /** True if deleting the leftovers cannot lose acknowledged data. If false, they are set aside instead. */
  readonly areSafeToDelete: boolean;
  /**
   * The files of garbage-collected segments. Their live values were moved to the checkpoint's segments, but may be
   * damaged there. Startup has no time to verify every value, so these files are set aside, not deleted.
   */
  readonly namesToAlwaysSetAside?: readonly string[];
  /**
   * Log files and checkpoints older than those in use. The member may have kept them on purpose, for a follower, a
   * backup or a repair (retention/retention-rule.ts).
   */
  readonly obsoleteLogAndCheckpointNames?: readonly string[];
}

/** Returns the names of the data files that a state file lists. */
export function referencedFiles({ snapshot, log, segments = [] }: StateFileContent): readonly string[] {
  const values = segments.flatMap((number) => SEGMENT_PARTS.map((part) => segmentFileName(number, part)));
  return [...(snapshot === null ? [] : [snapshot]), ...log, ...values];
}

/** Resolves to the data files in the directory that `state` does not list. */
export async function unreferencedFiles(
  fs: FileSystem,
  { directory }: ServerPaths,
  state: StateFileContent,
): Promise<readonly string[]> {
  const named = new Set([...referencedFiles(state), CLEAN_STOP_FILE]);
  return ((await fs.listDirectory(directory)) ?? []).filter(
    (name) => isServerDataFile(name) && !named.has(name),
  );
}

/**
 * Classifies the files that `state` does not list. Rejects with RaftKvError "corruption" if they show that the state
 * file is outdated, and with "failedPrecondition" if a file belongs to another member or cluster.
 */
export async function findLeftoverFiles(
  fs: FileSystem,
  files: ServerPaths,
  state: StateFileContent,
  { base, lastPosition, lostTail }: RecoveredLog,
): Promise<LeftoverFiles> {
  const names = await unreferencedFiles(fs, files, state);
  if (await hasUnfinishedSetAside(fs, files, state)) return { names, areSafeToDelete: false };
  // Delete nothing if entries are missing from the end of the log. Leftover segments that were started after the
  // checkpoint may have the values of those entries.
  let areCovered = lostTail === null && state.hardState.hasLostEnd !== true;
  for (const name of names.filter(isLogFile)) {
    // Only the header of an old log file is read: such files can total gigabytes, and startup does not need them.
    const isOld = name <= logFileName(base.index);
    const reading = isOfThisCluster(fs, `${files.directory}/${name}`, state);
    if ((await (isOld ? reading.catch(nullIfUnreadable) : reading)) !== true) areCovered = false;
    else if (!isOld) await throwIfUnlistedFileExtendsLog(fs, files, state, name, lastPosition.index);
  }
  // A crash during --force-new-cluster leaves a checkpoint of the new cluster at `forcedIndex`. That checkpoint is
  // expected to have a different cluster id, so the loop below skips it.
  const forcedIndex = Math.max(lastPosition.index, snapshotIndexOf(state.snapshot ?? "") ?? 0) + 1;
  for (const name of names.filter((each) => (snapshotIndexOf(each) ?? forcedIndex) !== forcedIndex))
    if (!(await isOfThisCluster(fs, `${files.directory}/${name}`, state))) areCovered = false;
  if (names.some((name) => (snapshotIndexOf(name) ?? 0) > lastPosition.index)) areCovered = false;
  const newest = (state.segments ?? []).reduce((a, b) => Math.max(a, b), 0);
  const collected = names.filter((name) => isSegmentFile(name) && name < segmentFileName(newest, "keys"));
  const snapshotIndex = snapshotIndexOf(state.snapshot ?? "") ?? 0;
  const replaced = names.filter((name) =>
    isLogFile(name) ? name <= logFileName(base.index) : (snapshotIndexOf(name) ?? Infinity) <= snapshotIndex,
  );
  return {
    names,
    areSafeToDelete: areCovered || names.length === 0,
    namesToAlwaysSetAside: collected,
    obsoleteLogAndCheckpointNames: replaced,
  };
}

/**
 * Returns `leftOvers`, changed so that obsolete log files are set aside instead of deleted. Used when a segment is
 * damaged, because those files may have the last intact copies of its values.
 */
export function withOldLogFilesSetAside(leftOvers: LeftoverFiles): LeftoverFiles {
  const { namesToAlwaysSetAside = [], obsoleteLogAndCheckpointNames = [] } = leftOvers;
  return {
    ...leftOvers,
    namesToAlwaysSetAside: [...namesToAlwaysSetAside, ...obsoleteLogAndCheckpointNames.filter(isLogFile)],
  };
}

/**
 * Returns log messages about the files that `clearLeftoverFiles` deletes or sets aside, except for the routine
 * leftovers of a stop or crash.
 */
export function describeLeftoverFiles(
  { directory }: ServerPaths,
  { names, areSafeToDelete, namesToAlwaysSetAside = [], obsoleteLogAndCheckpointNames = [] }: LeftoverFiles,
): string[] {
  const isKept = (name: string): boolean => !areSafeToDelete || namesToAlwaysSetAside.includes(name);
  return names
    .filter((name) => !isSegmentFile(name) || namesToAlwaysSetAside.includes(name))
    .filter((name) => isKept(name) || !obsoleteLogAndCheckpointNames.includes(name))
    .map(
      (name) => `${directory}/${name}: ${isKept(name) ? "set aside" : "removed"} a file that was left over`,
    );
}

/** Deletes the files, or sets them aside. The caller holds the lock. */
export async function clearLeftoverFiles(
  fs: FileSystem,
  files: ServerPaths,
  { names, areSafeToDelete, namesToAlwaysSetAside = [] }: LeftoverFiles,
): Promise<void> {
  // Make the state file durable before removing the files that it does not list. The previous process may have been
  // killed after it replaced the state file, but before it synced the directory.
  await fs.syncDirectory(files.stateDir);
  if (!areSafeToDelete) return setAside(fs, files, names);
  if (namesToAlwaysSetAside.length > 0) await setAsideGarbageCollectedFiles(fs, files, namesToAlwaysSetAside);
  for (const name of names.filter((each) => !namesToAlwaysSetAside.includes(each)))
    await removeFile(fs, `${files.directory}/${name}`, "covered");
}

/**
 * Resolves to true if a log or snapshot file belongs to this cluster, and to false if it belongs to the cluster from
 * before a --force-new-cluster. Rejects if it is from an unrelated cluster or another server.
 */
async function isOfThisCluster(
  fs: FileSystem,
  path: string,
  { identity }: StateFileContent,
): Promise<boolean> {
  const file = await fs.openRead(path);
  const start = file === null ? null : await file.read(0, MAX_HEADER_BYTES).finally(() => file.close());
  const { clusterId = identity.clusterId, serverId = identity.serverId } = JSON.parse(
    firstRecordOf(start) ?? "{}",
  );
  if (identity.formerClusters?.includes(clusterId) === true) return false;
  if (clusterId === identity.clusterId && serverId === identity.serverId) return true;
  const owner = clusterId === identity.clusterId ? `server ${serverId}` : `cluster ${clusterId}`;
  throw unusableFileError(
    path,
    `belongs to ${owner}: move its files away, with the segments that the state file does not name`,
  );
}

/**
 * Checks the log file `name`, which the state file does not list. Rejects if it extends the log with entries of the
 * current term or a later one, because the state file must then be outdated. An interrupted truncation also leaves
 * unlisted files, but their entries always have an earlier term.
 */
async function throwIfUnlistedFileExtendsLog(
  fs: FileSystem,
  { stateFile, directory }: ServerPaths,
  { hardState }: StateFileContent,
  name: string,
  lastIndex: LogIndex,
): Promise<void> {
  const fragment = readFragment(name, await readRequiredFile(fs, `${directory}/${name}`));
  const last = fragment.entries.get(fragment.lastIndex);
  if (last === undefined || last.index <= lastIndex || last.term < hardState.currentTerm) return;
  throw corruptFileError(
    stateFile,
    null,
    `it is an older copy, and does not name the log after entry ${lastIndex} (${name})`,
  );
}

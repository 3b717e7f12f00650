/**
 * Chooses the snapshot and log files from which the most entries of a stopped server can be recovered. The state file
 * and its copy are only hints, because either may be outdated or list lost files.
 */
import { raftKvErrorOrRethrow, nullIfRaftKvError, RaftKvError } from "../../../base/errors.ts";
import type { Entry, LogIndex } from "../../raft/entry.ts";
import { isLessUpToDate, LOG_ORIGIN, type LogPosition } from "../../raft/snapshot-position.ts";
import { recoverableFileSets } from "../copies/recovery-candidate.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { readIntactPart } from "../log/log-file.ts";
import { logFileName, snapshotIndexOf, snapshotNamesNewestFirst } from "../server-files.ts";
import { closeSegments, loadCheckpoint } from "../snapshot/checkpoint-loading.ts";
import { readSnapshotFile } from "../snapshot/snapshot-file.ts";
import { isStateOlderThanItsCopy, readCopyOfStateFile, type StateFileContent } from "../state-file.ts";
import { readRequiredFile } from "./log-recovery.ts";

export interface LatestReadableState {
  /**
   * The state file's content, with a new list of files: those that `chooseLatestReadableFiles` selected, plus any
   * previously listed log files that start after the last readable entry. The extra files make the log's loader report
   * their entries as lost.
   */
  readonly stateFileContent: StateFileContent;
  /**
   * Set if the state file names an unreadable snapshot that is newer than all readable data. It says why that snapshot
   * cannot be loaded.
   */
  readonly snapshotDamage: string | null;
}

interface StateFileAndLogEnd {
  readonly stateFileContent: StateFileContent;
  readonly lastPosition: LogPosition;
}

/**
 * Chooses, among the readable combinations of a snapshot and log files, the one that is most up to date.
 *
 * If none is readable, returns the unchanged content of the state file or of its spare copy, whichever is newer. The
 * caller gets the error later, when it tries to load the listed files.
 */
export async function chooseLatestReadableFiles(
  fs: FileSystem,
  directory: string,
  saved: StateFileContent,
): Promise<LatestReadableState> {
  const stateFiles = stateFilesNewestFirst(saved, await readCopyOfStateFile(fs, directory));
  const [named = saved] = stateFiles;
  let best: StateFileAndLogEnd | null = null;
  for await (const each of readableFileSets(fs, directory, named, stateFiles))
    if (isLessUpToDate(best?.lastPosition ?? LOG_ORIGIN, each.lastPosition)) best = each;
  if (best === null) return { stateFileContent: named, snapshotDamage: null };
  const { stateFileContent, lastPosition } = best;
  const later = named.log.filter((name) => name > logFileName(lastPosition.index));
  return {
    stateFileContent: { ...stateFileContent, log: [...new Set([...stateFileContent.log, ...later])] },
    snapshotDamage:
      snapshotIndexIn(named) > lastPosition.index
        ? await describeUnloadableSnapshot(fs, directory, named)
        : null,
  };
}

async function describeUnloadableSnapshot(
  fs: FileSystem,
  directory: string,
  state: StateFileContent,
): Promise<string> {
  const outcome = await verifiedSnapshotPosition(fs, directory, state).catch(raftKvErrorOrRethrow);
  const cause = outcome instanceof RaftKvError ? ` (${outcome.problem})` : "";
  return `${directory}/${state.snapshot}: it cannot be loaded${cause}`;
}

function stateFilesNewestFirst(
  saved: StateFileContent,
  copy: StateFileContent | null,
): readonly StateFileContent[] {
  if (copy?.identity.serverId !== saved.identity.serverId || isStateOlderThanItsCopy(copy, saved))
    return [saved];
  const lead = snapshotIndexIn(copy) - snapshotIndexIn(saved);
  const isLater = lead === 0 ? (copy.log.at(-1) ?? "") > (saved.log.at(-1) ?? "") : lead > 0;
  // Try the spare `copy` first only if it is newer than `saved` and belongs to the same cluster. After
  // --force-new-cluster, one of the two may still have the former cluster's id.
  return isLater && copy.identity.clusterId === saved.identity.clusterId ? [copy, saved] : [saved, copy];
}

async function* readableFileSets(
  fs: FileSystem,
  directory: string,
  named: StateFileContent,
  stateFiles: readonly StateFileContent[],
): AsyncGenerator<StateFileAndLogEnd> {
  for (const state of stateFiles) {
    const base = await verifiedSnapshotPosition(fs, directory, state).catch(nullIfRaftKvError);
    if (base !== null)
      yield { stateFileContent: state, lastPosition: await lastReadableEntry(fs, directory, state, base) };
  }
  try {
    const [newest] = snapshotNamesNewestFirst((await fs.listDirectory(directory)) ?? []);
    for await (const found of recoverableFileSets(fs, directory, named, { stopsAtDamage: true })) {
      yield found;
      // Stop after the newest snapshot. An older one cannot recover more entries, and would load a long log into
      // memory.
      if (found.stateFileContent.snapshot === newest) return;
    }
  } catch (error) {
    // End the search at a file that is unreadable or belongs to another member or cluster.
    nullIfRaftKvError(error);
  }
}

/** Resolves to the snapshot's position. Rejects unless the snapshot and its keys can be loaded. */
async function verifiedSnapshotPosition(
  fs: FileSystem,
  directory: string,
  { snapshot, segments = [] }: StateFileContent,
): Promise<LogPosition> {
  if (snapshot === null) return LOG_ORIGIN;
  const content = await readSnapshotFile(fs, `${directory}/${snapshot}`);
  await closeSegments(await loadCheckpoint(fs, directory, content, segments, -1));
  return content.info.position;
}

async function lastReadableEntry(
  fs: FileSystem,
  directory: string,
  state: StateFileContent,
  base: LogPosition,
): Promise<LogPosition> {
  let last = base;
  await scanLog(fs, directory, state, base.index, (entry) => (last = entry)).catch(nullIfRaftKvError);
  return last;
}

/** Calls `onEntry` for the entries after `index`, with one file in memory at a time. Rejects at the first damage or gap. */
export async function scanLog(
  fs: FileSystem,
  directory: string,
  { log, identity }: StateFileContent,
  index: LogIndex,
  onEntry: (entry: Entry) => void,
): Promise<void> {
  let next = index + 1;
  for (const path of log.map((name) => `${directory}/${name}`)) {
    const { entries, damage } = readIntactPart(path, await readRequiredFile(fs, path), identity);
    for (const entry of entries) {
      if (entry.index < next) continue;
      if (entry.index > next) throw new RaftKvError("corruption", `${path}: entries before it are missing`);
      onEntry(entry);
      next += 1;
    }
    if (damage !== null) throw damage;
  }
}

function snapshotIndexIn({ snapshot }: StateFileContent): number {
  return snapshotIndexOf(snapshot ?? "") ?? 0;
}

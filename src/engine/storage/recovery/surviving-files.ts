/**
 * Reads the files of a stopped server, even if its state file is damaged or outdated, or the directory was copied while
 * the server was writing.
 *
 * The result may lack the server's latest vote, so a server that restarted from it could vote twice in a term. This
 * module therefore never writes the result back. It is used only for a new cluster or a backup, and neither needs the
 * vote.
 */
import {
  raftKvErrorOrRethrow,
  isCorruptionError,
  nullIfRaftKvError,
  RaftKvError,
} from "../../../base/errors.ts";
import { termsOf } from "../../raft/persistent-state.ts";
import { isLessUpToDate, LOG_ORIGIN, type LogPosition } from "../../raft/snapshot-position.ts";
import { findCompleteFileSet, type RecoverableFileSet } from "../copies/recovery-candidate.ts";
import { findRecoverableFileSetInCopy, detectCopiedFiles } from "../copies/copied-files.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { hasDamagedStateFile } from "../rebuild/damage.ts";
import { snapshotIndexOf, STATE_COPY_FILE, type ServerPaths } from "../server-files.ts";
import { closeSegments } from "../snapshot/checkpoint-loading.ts";
import { readCopyOfStateFile } from "../state-file.ts";
import { throwIfMarkedCorrupt } from "./corrupt-mark.ts";
import { chooseLatestReadableFiles } from "./latest-state.ts";
import { unreferencedFiles } from "./left-overs.ts";
import { readSyncedEnd } from "./log-recovery.ts";
import {
  loadServerFilesExceptSegments,
  loadServerSegments,
  type LoadedServerFiles,
} from "./server-recovery.ts";

type ServerFilesExceptSegments = Omit<LoadedServerFiles, "segments">;

export interface SurvivingFiles extends LoadedServerFiles {
  /** Why the state file was not used; null if it was. */
  readonly stateFileDamage: string | null;
}

/**
 * A directory may hold several usable combinations of a snapshot and log files. Reads the most complete one, even if
 * its log has lost its end. If none is consistent, rejects with the same errors as `loadServerFiles`.
 */
export async function readSurvivingFiles(
  fs: FileSystem,
  files: ServerPaths,
  repairsValues: boolean,
): Promise<SurvivingFiles> {
  const load = async (
    content: ServerFilesExceptSegments,
    stateDamage: string | null,
  ): Promise<SurvivingFiles> => ({
    ...(await loadServerSegments(fs, files, content, undefined, repairsValues)),
    stateFileDamage: stateDamage,
  });
  throwIfMarkedCorrupt(fs, files, files.serverId);
  const found = await loadServerFilesExceptSegments(fs, files)
    .then((content) => load(content, null))
    .catch(raftKvErrorOrRethrow);
  if (!(found instanceof RaftKvError)) {
    const { lostTail } = found.log;
    if (lostTail === null && !hasLeftoverSnapshotAheadOfLog(found)) return found;
    const longer =
      (await readFromRecoverableFileSet(fs, files).catch(nullIfRaftKvError)) ??
      (await readNewestReadableFiles(fs, files));
    if (longer === null || !isLessUpToDate(lastPosition(found), lastPosition(longer))) return found;
    await closeSegments(found.segments);
    return load(longer, lostTail?.description ?? `${files.stateFile}: it does not name the latest snapshot`);
  }
  if (found.code !== "corruption" && fs.exists(files.stateFile)) throw found;
  const other =
    (await readFromRecoverableFileSet(fs, files)) ??
    (await readUsingStateFileCopy(fs, files)) ??
    (await readNewestReadableFiles(fs, files));
  if (other === null) throw found;
  const leftOvers = { names: other.leftOvers.names, areSafeToDelete: other.leftOvers.names.length === 0 };
  const why = found.problem;
  return load({ ...other, leftOvers }, why).catch(async (error: unknown) => {
    // Like the state file, its copy may list a segment that is missing. Fall back to the newest readable files.
    const latest = isCorruptionError(error) ? await readNewestReadableFiles(fs, files) : null;
    if (latest === null || isLessUpToDate(lastPosition(latest), lastPosition(other))) throw error;
    return load(latest, why);
  });
}

async function findRecoverableFileSet(
  fs: FileSystem,
  files: ServerPaths,
): Promise<RecoverableFileSet | null> {
  const copy = await detectCopiedFiles(fs, files);
  if (copy !== null) return findRecoverableFileSetInCopy(fs, files, copy);
  const state = (await hasDamagedStateFile(fs, files))
    ? await readCopyOfStateFile(fs, files.directory)
    : null;
  if (state?.identity.serverId !== files.serverId) return null;
  return findCompleteFileSet(fs, files.directory, state);
}

async function readFromRecoverableFileSet(
  fs: FileSystem,
  files: ServerPaths,
): Promise<ServerFilesExceptSegments | null> {
  const candidate = await findRecoverableFileSet(fs, files);
  if (candidate === null) return null;
  const { directory } = files;
  const { stateFileContent, snapshot, lastPosition: last, logEndOffset, entries } = candidate;
  const synced = (await readSyncedEnd(fs, directory, stateFileContent)) ?? LOG_ORIGIN;
  const what = `${directory}: the log is readable up to entry ${last.index}, but was synced up to entry ${synced.index}`;
  const lostEnd = isLessUpToDate(last, synced)
    ? { path: files.directory, description: what, lastAcknowledged: null, canStartAfterTruncating: false }
    : null;
  const base = snapshot?.info.position ?? LOG_ORIGIN;
  const currentTerm = Math.max(stateFileContent.hardState.currentTerm, last.term);
  return {
    stateFileContent: { ...stateFileContent, hardState: { ...stateFileContent.hardState, currentTerm } },
    snapshot,
    log: {
      base,
      lastPosition: last,
      terms: termsOf({ base, entries }),
      entries,
      entriesEndOffset: logEndOffset,
      lostTail: lostEnd,
      logFiles: [],
      tornBytes: 0,
      paddingBytes: 0,
    },
    leftOvers: { names: await unreferencedFiles(fs, files, stateFileContent), areSafeToDelete: false },
    descriptionsOfRepairs: [],
  };
}

/**
 * Reads the server's files using the copy of the state file. Unlike `readFromRecoverableFileSet`, tolerates damage at the end of
 * the log, and truncated values files.
 */
async function readUsingStateFileCopy(
  fs: FileSystem,
  files: ServerPaths,
): Promise<ServerFilesExceptSegments | null> {
  const stateFile = `${files.directory}/${STATE_COPY_FILE}`;
  const content = await loadServerFilesExceptSegments(fs, { ...files, stateFile }).catch(nullIfRaftKvError);
  // A snapshot that is ahead of the log shows that the copy of the state file is outdated. Reject the copy: it lists
  // log files that were deleted since, so their entries would seem to be lost.
  return content === null || hasLeftoverSnapshotAheadOfLog(content) ? null : content;
}

async function readNewestReadableFiles(
  fs: FileSystem,
  files: ServerPaths,
): Promise<ServerFilesExceptSegments | null> {
  const reading = loadServerFilesExceptSegments(fs, files, async (saved) => {
    const { stateFileContent, snapshotDamage } = await chooseLatestReadableFiles(fs, files.directory, saved);
    return snapshotDamage === null ? stateFileContent : saved;
  });
  const content = await reading.catch(nullIfRaftKvError);
  return content && { ...content, leftOvers: { ...content.leftOvers, areSafeToDelete: false } };
}

/**
 * Returns whether the directory has a snapshot that is ahead of the log, and that the state file does not list. A
 * snapshot exactly one entry ahead is ignored, because an interrupted --force-new-cluster leaves such a file.
 */
export function hasLeftoverSnapshotAheadOfLog(content: ServerFilesExceptSegments): boolean {
  return content.leftOvers.names.some(
    (name) => (snapshotIndexOf(name) ?? 0) > lastPosition(content).index + 1,
  );
}

/** Returns the position of the log's last entry, or the snapshot's position if a damaged log ends before it. */
function lastPosition({ snapshot, log }: ServerFilesExceptSegments): LogPosition {
  const base = snapshot?.info.position ?? LOG_ORIGIN;
  return isLessUpToDate(log.lastPosition, base) ? base : log.lastPosition;
}

/** Reads the files of a server and decides whether it can start with them. Changes nothing. */
import type { MemberId } from "../../raft/entry.ts";
import { configurationEntriesOf } from "../../raft/persistent-state.ts";
import { LOG_ORIGIN } from "../../raft/snapshot-position.ts";
import { throwIfMarkedCorrupt } from "./corrupt-mark.ts";
import { hasForgottenAbstention } from "./forgotten-abstention.ts";
import type { FileSystem } from "../fs/file-system.ts";
import {
  RESTORE_COPY_ADVICE,
  corruptFileError,
  missingFileError,
  NoDataFilesError,
  unusableFileError,
} from "../refusal.ts";
import { isServerDataFile, type ServerPaths } from "../server-files.ts";
import { readSnapshotFile } from "../snapshot/snapshot-file.ts";
import {
  decodeStateFile,
  type StateFileContent,
  isStateOlderThanItsCopy,
  readCopyOfStateFile,
} from "../state-file.ts";
import type { SnapshotContent, RecoveredStorage } from "../storage.ts";
import { loadCheckpoint } from "../snapshot/checkpoint-loading.ts";
import type { OpenSegment } from "../values/value-files.ts";
import {
  KEEP_ALL_ENTRIES,
  lostLogTailError,
  recoverLog,
  readRequiredFile,
  throwIfAboveCurrentTerm,
  type EntryFilter,
  type RecoveredLog,
} from "./log-recovery.ts";
import {
  findLeftoverFiles,
  type LeftoverFiles,
  describeLeftoverFiles,
  withOldLogFilesSetAside,
} from "./left-overs.ts";
import type { Configuration } from "../../raft/configuration.ts";

/** Startup verifies only this much of the newest values, so that a large store starts quickly. The scrubber checks the rest. */
const MAX_STARTUP_VERIFY_BYTES = 64 * 1024 * 1024;

/** Everything that a server's files hold. */
export interface LoadedServerFiles {
  readonly stateFileContent: StateFileContent;
  readonly snapshot: SnapshotContent | null;
  /** The checkpoint's open segments, which the caller must close. */
  readonly segments: readonly OpenSegment[];
  readonly log: RecoveredLog;
  readonly leftOvers: LeftoverFiles;
  /** Log messages that describe the changes which startup makes to the files. */
  readonly descriptionsOfRepairs: readonly string[];
}

/**
 * Reads the state file, and every file that it names. Rejects with RaftKvError "corruption" or "failedPrecondition" if
 * the server must not start with them; the table in server-storage.ts lists the reasons.
 */
export async function loadServerFiles(
  fs: FileSystem,
  files: ServerPaths,
  serverId: MemberId,
  verifiedBytes: number = MAX_STARTUP_VERIFY_BYTES,
  repairsValues = false,
  keeps: EntryFilter = KEEP_ALL_ENTRIES,
): Promise<LoadedServerFiles> {
  const content = await loadServerFilesExceptSegments(fs, { ...files, serverId }, undefined, keeps);
  if (content.log.lostTail !== null) throw lostLogTailError(content.log.lostTail);
  return loadServerSegments(fs, files, content, verifiedBytes, repairsValues);
}

/** Loads the segments, and adds them to the result of `loadServerFilesExceptSegments`. Rejects with RaftKvError "corruption" or "io". */
export async function loadServerSegments(
  fs: FileSystem,
  files: ServerPaths,
  content: Omit<LoadedServerFiles, "segments">,
  verifiedBytes: number = MAX_STARTUP_VERIFY_BYTES,
  repairsValues: boolean = false,
): Promise<LoadedServerFiles> {
  const { snapshot, stateFileContent } = content;
  if (snapshot === null) return { ...content, segments: [] };
  const numbers = stateFileContent.segments ?? [];
  const { directory } = files;
  const segments = await loadCheckpoint(fs, directory, snapshot, numbers, verifiedBytes, repairsValues, true);
  if (segments.every(({ segment }) => segment.damage === null)) return { ...content, segments };
  const leftOvers = withOldLogFilesSetAside(content.leftOvers);
  const repairs = [
    ...new Set([...content.descriptionsOfRepairs, ...describeLeftoverFiles(files, leftOvers)]),
  ];
  return { ...content, segments, leftOvers, descriptionsOfRepairs: repairs };
}

/**
 * Reads all of a server's files except the segments. Rejects like `loadServerFiles`, but tolerates missing entries at the
 * end of the log. `revise` can change the state file's list of files before they are read.
 */
export async function loadServerFilesExceptSegments(
  fs: FileSystem,
  files: ServerPaths,
  revise?: (state: StateFileContent) => Promise<StateFileContent>,
  keeps: EntryFilter = KEEP_ALL_ENTRIES,
): Promise<Omit<LoadedServerFiles, "segments">> {
  const { serverId } = files;
  await requireServerFilesExist(fs, files, serverId);
  throwIfMarkedCorrupt(fs, files, serverId);
  const copy = await readCopyOfStateFile(fs, files.directory);
  const saved = await readState(fs, files, serverId);
  const state = revise === undefined ? saved : await revise(saved);
  const snapshot = await readSnapshot(fs, files, state);
  const log = await recoverLog(fs, files, state, snapshot?.info.position ?? LOG_ORIGIN, keeps);
  const leftOvers = await findLeftoverFiles(fs, files, state, log);
  if (isStateOlderThanItsCopy(state, copy))
    throw corruptFileError(files.stateFile, null, "it is an older copy, and lacks the latest term or vote");
  if (await hasForgottenAbstention(fs, files.directory, state, copy, log.lastPosition))
    throw corruptFileError(
      files.stateFile,
      null,
      "it is an older copy, and does not say that this member must not vote until it has caught up",
    );
  const repairs = describeLeftoverFiles(files, leftOvers);
  if (log.tornBytes > 0) {
    const path = `${files.directory}/${state.log.at(-1)}`;
    repairs.push(`${path}: byte ${log.entriesEndOffset}: cut off a torn write of ${log.tornBytes} bytes`);
  }
  return { stateFileContent: state, snapshot, log, leftOvers, descriptionsOfRepairs: repairs };
}

/**
 * Returns the latest membership: from the log, or else from the snapshot, or else the members that the server was
 * created with.
 */
export function latestConfiguration({
  identity,
  snapshot,
  log,
}: Pick<RecoveredStorage, "identity" | "snapshot" | "log">): Configuration {
  const from = snapshot?.info.position.index ?? identity.membersFrom ?? 0;
  const change = configurationEntriesOf(log).findLast(({ index }) => index > from)?.payload;
  return change?.kind === "configuration"
    ? change.configuration
    : (snapshot?.configuration ?? identity.members);
}

/** Rejects with RaftKvError "failedPrecondition" unless the server's state file and its directory exist. */
export async function requireServerFilesExist(
  fs: FileSystem,
  files: ServerPaths,
  serverId: MemberId,
): Promise<void> {
  const names = await fs.listDirectory(files.directory);
  if (fs.exists(files.stateFile)) {
    if (names !== null) return;
    throw unusableFileError(
      files.directory,
      "the directory is missing, but the state file exists",
      RESTORE_COPY_ADVICE,
    );
  }
  if (names?.some(isServerDataFile) === true) {
    throw unusableFileError(
      files.stateFile,
      "the state file is missing, but the server has other data files",
      RESTORE_COPY_ADVICE,
    );
  }
  throw new NoDataFilesError(`${files.stateFile}: server ${serverId} has no files here`);
}

async function readState(fs: FileSystem, files: ServerPaths, serverId: MemberId): Promise<StateFileContent> {
  const state = decodeStateFile(files.stateFile, await readRequiredFile(fs, files.stateFile));
  const found = state.identity.serverId;
  if (found === serverId) return state;
  throw unusableFileError(files.stateFile, `belongs to server ${found}, not to server ${serverId}`);
}

async function readSnapshot(
  fs: FileSystem,
  { directory }: ServerPaths,
  { identity, hardState, snapshot }: StateFileContent,
): Promise<SnapshotContent | null> {
  if (snapshot === null) return null;
  const path = `${directory}/${snapshot}`;
  if (!fs.exists(path)) throw missingFileError(path);
  const content = await readSnapshotFile(fs, path);
  if (content.clusterId !== identity.clusterId) {
    throw unusableFileError(path, `belongs to cluster ${content.clusterId}, not to ${identity.clusterId}`);
  }
  throwIfAboveCurrentTerm(path, content.info.position, hardState.currentTerm);
  return content;
}

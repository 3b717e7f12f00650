/**
 * Creates, opens and erases a server's files. server/lifecycle/ decides how a member starts, and repairs the files if needed.
 *
 *   <stateDir>/server_<i>.json                identity, term, vote, and which of the other files are in use (state-file.ts)
 *   <stateDir>/server_<i>.json.tmp            its next version, being written
 *   <stateDir>/server_<i>/lock                locked by the process that runs the server
 *   <stateDir>/server_<i>/log-<first index, 16 digits>.bin      a part of the log (log-file.ts)
 *   <stateDir>/server_<i>/snapshot-<index>.jsonl                the state after that entry (snapshot-file.ts)
 *   <stateDir>/server_<i>/snapshot-<index>-<n>.jsonl            a later snapshot at the same index, with fewer segments
 *   <stateDir>/server_<i>/segment-<number>.keys, .values        versions of keys (kv/store/value-segment.ts)
 *   <stateDir>/server_<i>/snapshot-<index>.jsonl.tmp            a snapshot of the server's own state, being written
 *   <stateDir>/server_<i>/snapshot-<index>.jsonl.part           a snapshot from a leader, being received
 *   <stateDir>/server_<i>/reserve             space that is released when the disk is full (reserve.ts)
 *   <stateDir>/server_<i>/commit-hint         a recent commit index (commit-files.ts)
 *   <stateDir>/server_<i>/synced-end          how far the log was synced (end-mark.ts)
 *   <stateDir>/server_<i>/state-copy.json     a copy of the state file, which may lag
 *   <stateDir>/server_<i>/set-aside-<n>/      unused files that may hold the only copy of some data (set-aside.ts)
 *
 * server-files.ts names the marker files and the other small files.
 *
 * One rule makes every change safe: a log, snapshot or segment file counts only while the state file lists it. So a
 * file is made complete and durable before it is added to the list, and is deleted only after it is removed from the
 * list. The state file itself is replaced as a whole.
 *
 * Order of writes:
 *   create     the directories, the snapshot if there is one, the state file
 *   persist    term and vote, then the changes of the log in order, one sync, and synced-end. Only then is a write acknowledged.
 *     append, truncate    see disk-log.ts
 *     compact             sync the log, rename the snapshot, record it and the remaining log in the state file,
 *                         and pass the previous snapshot and the old log files to retention/
 *     install             rename the snapshot, record it and an empty log in the state file, delete the whole log,
 *                         and pass the previous snapshot to retention/
 *   checkpoint sync the value segments and the directory, write and sync the snapshot file, then "compact"
 *   force      see forced-cluster.ts
 *   erase      the marker files, the state file, then everything else
 *
 * What a crash leaves, and what `openServerStorage` does:
 *   server_<i>.json.tmp                            ignore it: the next change replaces it
 *   files that the state file does not list        delete them, or set them aside (left-overs.ts). Old log files may stay (retention/)
 *   a value segment longer than its checkpoint says   cut it: the log has the rest
 *   a torn write at the end of the last log file   cut it off: it was not acknowledged
 *   a server without a state file                  refuse: it was being created or erased, or has lost the file
 *
 * What else it may find:
 *   a listed file is missing                       refuse, unless it is a values file
 *   a values file is missing or damaged            open, and mark its segment: the running member repairs the values
 *   damage in the state file, the snapshot or the log, except for a torn write at its end    refuse
 *   a log that ends before the snapshot or synced-end   refuse: it has lost its end
 *   a file that cannot be opened or read           refuse, with the error of the system
 *   a log or snapshot term above currentTerm       refuse: the state file is older than the rest
 *   later log entries in unlisted log files        refuse: the state file is an older copy
 *   state-copy.json is ahead of the state file     refuse: the state file may lack a term, a vote or an abstention
 *   files of format 1                              convert them first, irreversibly (legacy/format1-migration.ts)
 *   a file of another server, cluster or format    refuse
 *   a lock held by another process                 refuse
 *   files with other names                         leave them alone
 *
 * A refusal names the file and changes no data. Startup may still succeed: server/files.ts repairs damage with rebuild/, and opens
 * the files again. Before any of this, copies/ repairs a directory that was copied while its member ran.
 */
import { assert } from "../../base/assert.ts";
import { FIRST_CLUSTER_VERSION } from "../kv/cluster-version.ts";
import { freezeState, type KvState } from "../kv/state/kv-state.ts";
import type { Configuration } from "../raft/configuration.ts";
import type { MemberId } from "../raft/entry.ts";
import { isConfiguration } from "../raft/persistent-state.ts";
import { INITIAL_HARD_STATE, type HardState } from "../raft/hard-state.ts";
import type { LogPosition } from "../raft/snapshot-position.ts";
import { COMMIT_HINT_FILE, CommitIndexFiles } from "./log/commit-files.ts";
import { makeDirectoryDurably, replaceFile } from "./fs/durable-files.ts";
import { type FileSystem, type FileLock, closeOnError } from "./fs/file-system.ts";
import { migrateFormat1 } from "./legacy/format1-migration.ts";
import { FORMAT_1_RESERVE_FILE } from "./legacy/format1-names.ts";
import { retryWhileDiskFull, retryingFileSystem, type DiskFullHandler } from "./fs/retrying-file-system.ts";
import { isOutOfDescriptors, type DiskReserve } from "./fs/reserve.ts";
import { unusableFileError } from "./refusal.ts";
import { RunningStorage } from "./running-storage.ts";
import { DiskLog, type LogOptions, type DiskLogDependencies } from "./log/disk-log.ts";
import {
  isDamageMarkerOrDamagedCopy,
  isServerDataFile,
  serverPaths,
  snapshotName,
  type ServerPaths,
  END_MARK_FILE,
  EARLIER_INCARNATION_MARKER_FILE,
  STATE_COPY_FILE,
  LAST_KNOWN_PEERS_FILE,
  ADDRESS_CONFLICT_MARKER_FILE,
  DIVERGED_MARKER_FILE,
  REWOUND_MARKER_FILE,
  isEventOrMetricsFile,
  LOCK_NAME,
  parseSetAsideNumber,
} from "./server-files.ts";
import { loadServerFiles, requireServerFilesExist } from "./recovery/server-recovery.ts";
import { SnapshotFileWriter } from "./snapshot/snapshot-writer.ts";
import {
  encodeStateFile,
  StateFile,
  type StateFileContent,
  writeCopyOfStateFile,
  writeCopyOfStateFileAtStartup,
  type UpgradeStart,
} from "./state-file.ts";
import { recordUpgradeStart } from "./upgrade-start.ts";
import type { RecoveredStorage, Storage } from "./storage.ts";
import { copySegments, ValueFiles, type OpenSegment } from "./values/value-files.ts";
import { SEGMENT_PARTS } from "../kv/store/value-segment.ts";
import { extendClusterUpgradeIndexes } from "./raised-format.ts";
import { truncateOpenFile, removeFile } from "./fs/removal.ts";
import { EndMark } from "./log/end-mark.ts";
import { IntactValueFinder } from "./rebuild/spare-copies.ts";
import { deleteSetAsideDirectory, listSetAsideDirectories, setAside } from "./rebuild/set-aside.ts";
import { clearLeftoverFiles } from "./recovery/left-overs.ts";
import { loadRecentEntries } from "./recovery/log-window.ts";
import { ReplacedFiles } from "./retention/replaced-files.ts";
import type { ServerIdentity } from "./identity.ts";

/** The small metadata files of a server. They are deleted before the data files that they describe. */
const METADATA_FILES: readonly string[] = [
  LAST_KNOWN_PEERS_FILE,
  ADDRESS_CONFLICT_MARKER_FILE,
  DIVERGED_MARKER_FILE,
  REWOUND_MARKER_FILE,
  COMMIT_HINT_FILE,
  END_MARK_FILE,
  EARLIER_INCARNATION_MARKER_FILE,
  STATE_COPY_FILE,
];

/** The initial state of a new server. By default it has no term, vote or data. */
export interface InitialServerState {
  readonly hardState?: HardState;
  /** The initial snapshot. Its term must not exceed `hardState.currentTerm`. */
  readonly snapshot?: {
    readonly position: LogPosition;
    readonly configuration: Configuration;
    readonly state: KvState;
  };
}

export interface OpenOptions extends LogOptions {
  /** Called when the disk is full. Without this handler, a write to a full disk fails. */
  readonly whenFull?: DiskFullHandler;
  /** Reserved disk space, which writes use up before they fail or wait on a full disk. */
  readonly reserve?: DiskReserve;
  /** How many bytes of the newest committed entries are loaded into memory. Default: all. */
  readonly windowBytes?: number;
  /** The present time, and the highest cluster version of this release. Without it, no upgrade is recorded. */
  readonly thisStart?: UpgradeStart;
}

/**
 * Creates the files of a new server. Rejects with RaftKvError "failedPrecondition" if the server already has any files,
 * so the caller must erase them first. After any other error, the caller must erase the partly created files.
 */
export async function createServerStorage(
  fs: FileSystem,
  stateDir: string,
  identity: ServerIdentity,
  { hardState = INITIAL_HARD_STATE, snapshot }: InitialServerState = {},
): Promise<void> {
  const { serverId } = identity;
  const files = serverPaths(stateDir, serverId);
  const names = (await fs.listDirectory(files.directory)) ?? [];
  if (fs.exists(files.stateFile) || names.some(isServerDataFile)) {
    const how = `if ${files.stateFile} was lost, put it back. To begin without this data, move the server's files away`;
    throw unusableFileError(files.directory, `server ${serverId} already exists: ${how}`);
  }
  await makeDirectoryDurably(fs, stateDir);
  await makeDirectoryDurably(fs, files.directory);
  const lock = await takeLock(fs, files, serverId);
  try {
    await removeMarkerFiles(fs, files, names);
    const named =
      snapshot === undefined ? { snapshot: null } : await writeFirstSnapshot(fs, files, identity, snapshot);
    const version = snapshot?.state.clusterInfo.version ?? identity.firstVersion ?? FIRST_CLUSTER_VERSION;
    const raisedAt = extendClusterUpgradeIndexes(version, snapshot?.position.index ?? 0);
    const state = { identity, hardState, ...named, log: [], raisedAt };
    await replaceFile(fs, files.stateFile, encodeStateFile(state));
  } finally {
    await lock.release();
  }
}

/**
 * Opens a server's files, and holds their lock until the storage is closed. Rejects with RaftKvError "corruption" for
 * damaged files, and with "failedPrecondition" if the files are locked, absent, or from another server, cluster or
 * format.
 */
export async function openServerStorage(
  plainFs: FileSystem,
  stateDir: string,
  serverId: MemberId,
  options: OpenOptions = {},
): Promise<{ readonly storage: Storage; readonly recovered: RecoveredStorage }> {
  const files = serverPaths(stateDir, serverId);
  const { reserve, windowBytes = Infinity } = options;
  const fs = reserve?.wrapToUseReserveWhenFull(plainFs) ?? plainFs;
  await requireServerFilesExist(fs, files, serverId);
  const lock = await takeLock(fs, files, serverId);
  let valueFiles: ValueFiles | null = null;
  try {
    const converted = await migrateFormat1(fs, files, serverId);
    const {
      stateFileContent,
      snapshot,
      segments,
      log: found,
      leftOvers,
      descriptionsOfRepairs,
    } = await loadServerFiles(fs, files, serverId, undefined, true, isConfiguration);
    const replacedFiles = new ReplacedFiles(fs, files.directory, stateFileContent.identity);
    valueFiles = new ValueFiles(
      fs,
      files.directory,
      segments,
      (names) => setAside(fs, files, names),
      replacedFiles,
    );
    const { identity, hardState } = stateFileContent;
    // During startup, a write does not wait for free disk space. It frees the reserve and the old files kept for
    // followers and backups, and fails if that is not enough.
    const { whenFull } = options;
    let isOpen = false;
    const drawOrWait: DiskFullHandler = async (error) => {
      if (reserve !== undefined && (await reserve.tryFreeSpaceAfterError(error))) return;
      if (!isOpen && !replacedFiles.isEmpty && !isOutOfDescriptors(error))
        return replacedFiles.deleteUnneeded();
      if (!isOpen || whenFull === undefined) throw error;
      await whenFull(error);
    };
    const retryingFs = retryingFileSystem(plainFs, drawOrWait, reserve);
    const { directory } = files;
    const { names, obsoleteLogAndCheckpointNames = [], namesToAlwaysSetAside = [] } = leftOvers;
    const held = await replacedFiles.trackOldLogFilesAtStartup(
      obsoleteLogAndCheckpointNames.filter((name) => !namesToAlwaysSetAside.includes(name)),
      found.base,
    );
    await clearLeftoverFiles(fs, files, {
      ...leftOvers,
      names: names.filter((name) => !held.includes(name)),
    });
    // After a lost end or a rebuild, the bytes after the checkpoint may be the last copy of the old log's values.
    if (hardState.hasLostEnd !== true && leftOvers.areSafeToDelete)
      await truncateSegmentFiles(fs, valueFiles, segments);
    const commitFiles = new CommitIndexFiles(fs, directory, identity.clusterId);
    const known = await commitFiles.readIndexAndDeleteCleanStopFile(found.terms);
    const copyState = (next: StateFileContent): Promise<void> =>
      writeCopyOfStateFile(plainFs, directory, next);
    const { thisStart } = options;
    const state =
      thisStart === undefined
        ? stateFileContent
        : await recordUpgradeStart(fs, files, stateFileContent, thisStart);
    const stateFile = new StateFile(retryingFs, files.stateFile, state, copyState);
    const saveNames: DiskLogDependencies["saveLogFileNames"] = (log, syncNamed) =>
      stateFile.save({ log }, syncNamed);
    const log = await DiskLog.open(
      {
        fs: retryingFs,
        nonRetryingFs: fs,
        directory,
        owner: identity,
        replacedFiles,
        saveLogFileNames: saveNames,
      },
      found,
      options,
    );
    const commitIndex = Math.max(known.committed?.index ?? 0, snapshot?.info.position.index ?? 0);
    const saved = await closeOnError(log, () =>
      loadRecentEntries(log, directory, found, commitIndex, windowBytes),
    );
    const endMark = await closeOnError(log, () =>
      EndMark.open(retryingFs, directory, identity.clusterId, found.lastPosition),
    );
    await closeOnError(log, () =>
      closeOnError(endMark, async () => {
        await writeCopyOfStateFileAtStartup(plainFs, directory, state);
        // Sync even if nothing has changed. The previous process may have deleted the file that records a clean stop,
        // and been killed before its own sync. That file must not reappear after a power loss.
        await fs.syncDirectory(directory);
      }),
    );
    isOpen = true;
    const parts = {
      fs,
      fsWaitingForDiskSpace: retryingFs,
      retryWhileDiskFull: <T>(call: () => Promise<T>) => retryWhileDiskFull(drawOrWait, reserve, call),
      fsNotUsingDiskReserve: plainFs,
      directory,
      stateFile,
      diskLog: log,
      snapshot,
      valueFiles,
      dataDirectoryLock: lock,
    };
    return {
      storage: new RunningStorage({
        ...parts,
        commitIndexFiles: commitFiles,
        endMark,
        replacedFiles,
        intactValueFinder: new IntactValueFinder(plainFs, files, false),
      }),
      recovered: {
        identity,
        hardState,
        snapshot,
        log: saved,
        ...(state.upgrade && { upgrade: state.upgrade }),
        descriptionsOfRepairs: [...converted, ...descriptionsOfRepairs],
        ...known,
      },
    };
  } catch (error) {
    await valueFiles?.close().catch(() => {});
    await lock.release();
    throw error;
  }
}

/** Truncates the segment files to the sizes in the checkpoint, to free disk space. The truncation need not be durable. */
async function truncateSegmentFiles(
  fs: FileSystem,
  valueFiles: ValueFiles,
  segments: readonly OpenSegment[],
): Promise<void> {
  for (const { fileNumber, segment, valuesFile } of segments) {
    // If the values file has not grown since the checkpoint, truncating would free almost nothing. Key deletions may
    // have added a few bytes to the keys file. Those bytes stay until the segment is garbage-collected.
    if (valuesFile.file.size <= segment.values.size) continue;
    // A segment that seems damaged may have the wrong file under its name. Truncating that file could destroy data.
    if (segment.damage !== null) continue;
    for (const part of SEGMENT_PARTS) {
      const file = await fs.openAppend(valueFiles.pathOf(fileNumber, part));
      await truncateOpenFile(file, segment[part].size, "covered").finally(() => file.close());
    }
  }
}

/**
 * Deletes the files of a server. Unknown files are kept, along with the directory that contains them. Rejects with
 * RaftKvError "failedPrecondition" while the server is running.
 */
export async function eraseServer(fs: FileSystem, stateDir: string, serverId: MemberId): Promise<void> {
  const files = serverPaths(stateDir, serverId);
  const names = await fs.listDirectory(files.directory);
  if (names === null) return removeStateFile(fs, files);
  const lock = await takeLock(fs, files, serverId);
  try {
    await removeMarkerFiles(fs, files, names);
    await removeStateFile(fs, files);
    if (names.includes(FORMAT_1_RESERVE_FILE))
      await removeFile(fs, `${files.directory}/${FORMAT_1_RESERVE_FILE}`, "noData");
    for (const aside of await listSetAsideDirectories(fs, files))
      await deleteSetAsideDirectory(fs, aside, "requested");
    for (const name of names.filter(
      (each) => isServerDataFile(each) || isDamageMarkerOrDamagedCopy(each) || isEventOrMetricsFile(each),
    ))
      await removeFile(fs, `${files.directory}/${name}`, "requested");
    await fs.syncDirectory(files.directory);
    await removeFile(fs, files.lockFile, "noData");
    await fs.removeDirectory(files.directory);
    await fs.syncDirectory(stateDir);
  } finally {
    await lock.release();
  }
}

/** Returns whether `eraseServer` would keep the file with this name in a server's directory. */
export function isUnknownInServerDirectory(name: string): boolean {
  return !(
    [...METADATA_FILES, FORMAT_1_RESERVE_FILE, LOCK_NAME].includes(name) ||
    parseSetAsideNumber(name) !== null ||
    isServerDataFile(name) ||
    isDamageMarkerOrDamagedCopy(name) ||
    isEventOrMetricsFile(name)
  );
}

/** Writes a new server's snapshot durably. Resolves to its name and segment numbers, for the state file. */
async function writeFirstSnapshot(
  fs: FileSystem,
  { directory }: ServerPaths,
  { clusterId }: ServerIdentity,
  { position, configuration, state }: NonNullable<InitialServerState["snapshot"]>,
): Promise<Pick<StateFileContent, "snapshot" | "segments">> {
  assert(state.appliedIndex === position.index, "a snapshot is the state at its position");
  const name = snapshotName(position.index);
  const frozen = freezeState(state);
  const header = { clusterId, position, configuration, version: state.clusterInfo.version };
  const writer = await SnapshotFileWriter.create(fs, `${directory}/${name}`, header);
  try {
    const segments =
      frozen.segments === null ? undefined : await copySegments(fs, directory, frozen.segments);
    for (const section of frozen.sections()) await writer.append(section);
    await writer.finish();
    await fs.syncDirectory(directory);
    return { snapshot: name, segments };
  } catch (error) {
    await writer.abandon().catch(() => {});
    throw error;
  } finally {
    frozen.release();
  }
}

/** Locks a server's directory. Rejects with RaftKvError "failedPrecondition" while another process has the lock. */
export async function takeLock(fs: FileSystem, files: ServerPaths, serverId: MemberId): Promise<FileLock> {
  const lock = await fs.lock(files.lockFile);
  if (lock !== null) return lock;
  throw unusableFileError(files.directory, `another process has locked it; stop server ${serverId} first`);
}

/** Durably deletes the marker files among `names`, the listing of the server's directory. */
async function removeMarkerFiles(
  fs: FileSystem,
  { directory }: ServerPaths,
  names: readonly string[],
): Promise<void> {
  const marks = METADATA_FILES.filter((name) => names.includes(name));
  for (const name of marks) await removeFile(fs, `${directory}/${name}`, "noData");
  if (marks.length > 0) await fs.syncDirectory(directory);
}

/** Deletes the state file durably. From then on the server counts as erased, even if its other files remain. */
async function removeStateFile(fs: FileSystem, files: ServerPaths): Promise<void> {
  if ((await fs.listDirectory(files.stateDir)) === null) return;
  await removeFile(fs, files.temporaryStateFile, "noData");
  await removeFile(fs, files.stateFile, "requested");
  await fs.syncDirectory(files.stateDir);
}

/**
 * Makes a stopped server the only member of a new cluster, with all its data (rule B5):
 *
 *   1. Apply the whole log. The values go into new segments. The segments of the checkpoint stay as they are.
 *      Keep the old files for their history, as hard links (rebuild/kept-history.ts).
 *   2. Sync the new segments, and write a checkpoint with the new cluster id and this server as the only voter.
 *   3. Replace the state file: it names that checkpoint and no log.
 *   4. Delete the old snapshot and the log, or set them aside if the last log entries are lost or a value is damaged.
 *
 * Step 3 is the commit point: if the server crashes earlier, it restarts as a member of the old cluster. Startup sets
 * any unused files aside. Every message between servers carries the cluster id, so the two clusters refuse each other's
 * messages.
 */
import { clusterInfoAfter, type Alarm } from "../../kv/cluster-info.ts";
import { revisionAfterGivingUpWrites, type RevisionBump } from "../../kv/revision-jump.ts";
import { freezeState, type KvState } from "../../kv/state/kv-state.ts";
import { findMemberById, type Configuration } from "../../raft/configuration.ts";
import type { Member, MemberId } from "../../raft/entry.ts";
import { requireDefined } from "../../../base/assert.ts";
import { type RaftKvError, raftKvErrorOrRethrow } from "../../../base/errors.ts";
import type { LogPosition } from "../../raft/snapshot-position.ts";
import { replaceFile } from "../fs/durable-files.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { migrateFormat1 } from "../legacy/format1-migration.ts";
import { unusableFileError } from "../refusal.ts";
import { withDerivedTokenKey } from "./restored-state.ts";
import {
  serverPaths,
  snapshotName,
  type ServerPaths,
  DIVERGED_MARKER_FILE,
  EARLIER_INCARNATION_MARKER_FILE,
  STATE_COPY_FILE,
  ADDRESS_CONFLICT_MARKER_FILE,
  DAMAGE_MARKER_FILE,
  REWOUND_MARKER_FILE,
} from "../server-files.ts";
import { requireServerFilesExist } from "./server-recovery.ts";
import { takeLock } from "../server-storage.ts";
import type { SnapshotHeader } from "../snapshot/snapshot-file.ts";
import { SnapshotFileWriter } from "../snapshot/snapshot-writer.ts";
import { encodeStateFile, writeCopyOfStateFile } from "../state-file.ts";
import { applyWholeLog, readStoppedServerFiles, type StoppedServerData } from "./stopped-server.ts";
import { saveUsers } from "../users-file.ts";
import { ValueFiles } from "../values/value-files.ts";
import { etcdIdsAfterForceNewCluster } from "../member-ids.ts";
import { extendClusterUpgradeIndexes } from "../raised-format.ts";
import { repairStateFileBitFlip } from "../rebuild/damage.ts";
import { keepHistory } from "../rebuild/kept-history.ts";
import { beginSetAside } from "../rebuild/set-aside.ts";
import { clearLeftoverFiles, unreferencedFiles } from "./left-overs.ts";
import { removeFile } from "../fs/removal.ts";
import { LineageRecorder } from "../../kv/state/lineage.ts";

export interface FormerCluster {
  readonly clusterId: string;
  readonly localMember: Member;
  /** The members other than this server. */
  readonly otherMembers: Configuration;
  /** The end of this server's log. */
  readonly lastEntry: LogPosition;
}

export interface ForceNewClusterOptions {
  readonly newClusterId: string;
  readonly revisionBump: RevisionBump;
  /** The wall-clock time, from which the new revision is chosen. */
  readonly nowMs: number;
  /** The server's address in the new cluster. By default it keeps its former address. */
  readonly address?: string;
  /** Called before any file is changed. If the promise rejects, the operation is aborted. */
  readonly checkBeforeChangingFiles: (former: FormerCluster) => Promise<void>;
}

export interface ForceNewClusterResult {
  readonly formerCluster: FormerCluster;
  /** The last entry of the former cluster that the server had. */
  readonly lastPosition: LogPosition;
  /** Describes the entries that are missing from the end of the log, or null if none are. */
  readonly lostLogTailMessage: string | null;
  /** Why the state file was not used; null if it was. */
  readonly stateFileDamage: string | null;
  /** One message for each transaction that was skipped during log replay, because it depends on a value that is lost. */
  readonly skippedTransactionWarnings: readonly string[];
  /** Whether the server was still catching up after it had started with an empty disk. */
  readonly wasCatchingUp: boolean;
  readonly keyCount: number;
  readonly revision: number;
  /** Where the history before the jump is kept, or why it is not. Null if the revision has not jumped. */
  readonly keptHistory: ServerPaths | RaftKvError | null;
  /** The alarms of the former cluster, which the new one does not inherit. */
  readonly endedAlarms: readonly Alarm[];
}

/**
 * Performs --force-new-cluster on a stopped server's files. Rejects if `forcing.checkBeforeChangingFiles` rejects, and can
 * fail in the same ways as `openServerStorage`. Also rejects with RaftKvError "diskFull", or with "invalidArgument" if
 * `forcing.revisionBump` is too large.
 */
export async function forceNewClusterOnDisk(
  fs: FileSystem,
  stateDir: string,
  id: MemberId,
  forcing: ForceNewClusterOptions,
): Promise<ForceNewClusterResult> {
  const files = serverPaths(stateDir, id);
  const hasCopy = fs.exists(`${files.directory}/${STATE_COPY_FILE}`);
  if (!hasCopy) await requireServerFilesExist(fs, files, id);
  const lock = await takeLock(fs, files, id);
  let valueFiles: ValueFiles | null = null;
  try {
    await repairStateFileBitFlip(fs, files);
    await migrateFormat1(fs, files, id);
    const server = await readStoppedServerFiles(fs, stateDir, id, true);
    valueFiles = new ValueFiles(fs, files.directory, server.segments);
    return await rewriteAsNewCluster(fs, server, valueFiles, forcing);
  } finally {
    await valueFiles?.close().catch(() => {});
    await lock.release();
  }
}

async function rewriteAsNewCluster(
  fs: FileSystem,
  server: StoppedServerData,
  valueFiles: ValueFiles,
  { newClusterId, revisionBump, nowMs, address, checkBeforeChangingFiles }: ForceNewClusterOptions,
): Promise<ForceNewClusterResult> {
  const { paths, lastPosition, lostLogTailMessage, stateFileDamage, configurationsNewestFirst } = server;
  const { serverId, formerClusters = [] } = server.identity;
  const own = ownMember(server);
  const members = [{ id: serverId, address: address ?? own.address, voter: true }];
  const others = (configurationsNewestFirst[0] ?? []).filter(({ id }) => id !== serverId);
  const former = {
    clusterId: server.identity.clusterId,
    localMember: own,
    otherMembers: others,
    lastEntry: lastPosition,
  };
  await checkBeforeChangingFiles(former);
  // Clear leftover files first, because the new segments may need the same file names.
  await clearLeftoverFiles(fs, paths, server.leftOvers);
  for (const mark of [
    EARLIER_INCARNATION_MARKER_FILE,
    DIVERGED_MARKER_FILE,
    ADDRESS_CONFLICT_MARKER_FILE,
    DAMAGE_MARKER_FILE,
  ])
    await removeFile(fs, `${paths.directory}/${mark}`, "noData");
  const { state: old, skippedTransactionWarnings } = await applyWholeLog(fs, server, (segments) =>
    valueFiles.writeBufferedSegmentData(segments),
  );
  const firstRevision = revisionAfterGivingUpWrites(old, revisionBump, nowMs);
  const formerFiles = requireDefined(server.stateFileContent, "format 1 was migrated");
  const compactsHistory = firstRevision > old.store.revision;
  const keptHistory = compactsHistory
    ? await keepHistory(fs, paths, formerFiles, "logEnds").catch(raftKvErrorOrRethrow)
    : null;
  old.store.jumpToRevision(firstRevision);
  const state = stateForNewCluster(old, serverId, newClusterId);
  // `stateForNewCluster` has advanced `appliedIndex` to one past the end of the log, as if a new leader had appended a
  // no-op. The new checkpoint's file name therefore differs from the old one's, even if the log is empty.
  const position = { index: state.appliedIndex, term: server.hardState.currentTerm + 1 };
  const { version } = state.clusterInfo;
  const header = { clusterId: newClusterId, position, configuration: members, version };
  const named = await writeCheckpoint(fs, paths, valueFiles, header, state);
  const identity = {
    clusterId: newClusterId,
    serverId,
    members,
    formerClusters: [...formerClusters, former.clusterId],
    ...etcdIdsAfterForceNewCluster(server.identity, serverId),
  };
  const hardState = { currentTerm: position.term, votedFor: null, abstainsUntil: null };
  const content = {
    identity,
    hardState,
    ...named,
    log: [],
    raisedAt: extendClusterUpgradeIndexes(version, position.index),
  };
  const areCovered =
    lostLogTailMessage === null && server.segments.every(({ segment }) => segment.damage === null);
  if (!areCovered) await beginSetAside(fs, paths, content);
  await replaceFile(fs, paths.stateFile, encodeStateFile(content));
  if (!state.auth.hasNeverChanged) await saveUsers(fs, paths.stateDir, identity, state.auth);
  await writeCopyOfStateFile(fs, paths.directory, content);
  await removeFile(fs, `${paths.directory}/${REWOUND_MARKER_FILE}`, "noData");
  await clearLeftoverFiles(fs, paths, {
    names: await unreferencedFiles(fs, paths, content),
    areSafeToDelete: areCovered,
  });
  await fs.syncDirectory(paths.directory);
  const { keyCount: keys, revision } = state.store;
  const wasCatchingUp = server.hardState.abstainsUntil !== null;
  return {
    formerCluster: former,
    lastPosition,
    lostLogTailMessage,
    stateFileDamage,
    skippedTransactionWarnings,
    wasCatchingUp,
    keyCount: keys,
    revision,
    keptHistory,
    endedAlarms: old.clusterInfo.alarms,
  };
}

/**
 * Returns this server's entry in the latest membership that includes it. That is an older membership if the server was
 * removed.
 */
function ownMember({ paths, identity: { serverId }, configurationsNewestFirst }: StoppedServerData): Member {
  const own = configurationsNewestFirst
    .map((members) => findMemberById(members, serverId))
    .find((found) => found !== null);
  if (own !== undefined) return own;
  const how = 'use another member, or save what it has with "raftkv snapshot save --data-dir"';
  throw unusableFileError(
    paths.stateFile,
    `server ${serverId} has not yet received the entry that adds it: ${how}`,
  );
}

function stateForNewCluster(old: KvState, id: MemberId, clusterId: string): KvState {
  // Keep the attributes of the lost members, so that their ids count as used and are not given to new members.
  // Without client URLs, the cluster counts as new, so that a password for root takes effect (membership/root-user.ts).
  const members = new Map(old.clusterInfo.members);
  for (const [each, attributes] of members) members.set(each, { ...attributes, clientUrls: [] });
  if (members.has(id)) members.set(id, { ...members.get(id), isLearner: false });
  // The new cluster starts from a checkpoint at the next log index, in a new term. It has no entry at that index, but
  // the former cluster may have one. Add a no-op of term 0 to the lineage there, so that the two clusters' lineages
  // differ.
  const recorder = new LineageRecorder(old.lineage);
  recorder.add({ index: old.appliedIndex + 1, term: 0, payload: { kind: "noop" } });
  return {
    ...old,
    lineage: recorder.current,
    appliedIndex: old.appliedIndex + 1,
    auth: withDerivedTokenKey(old.auth, clusterId),
    clusterInfo: clusterInfoAfter("force", old.clusterInfo, { members }),
  };
}

/** Writes a durable checkpoint. Resolves to its name and segment numbers, for the state file. */
async function writeCheckpoint(
  fs: FileSystem,
  { directory }: ServerPaths,
  valueFiles: ValueFiles,
  header: SnapshotHeader,
  state: KvState,
): Promise<{ readonly snapshot: string; readonly segments: readonly number[] }> {
  const snapshot = snapshotName(header.position.index);
  const segments: number[] = [];
  const writer = await SnapshotFileWriter.create(fs, `${directory}/${snapshot}`, header);
  const frozen = freezeState(state);
  try {
    await valueFiles.writeAndSyncSegments(
      requireDefined(frozen.segments, "a forced cluster has checkpoints"),
      segments,
    );
    for (const section of frozen.sections()) await writer.append(section);
    await writer.finish();
    await fs.syncDirectory(directory);
    return { snapshot, segments };
  } catch (error) {
    await writer.abandon().catch(() => {});
    throw error;
  } finally {
    frozen.release();
  }
}

/**
 * Reads a member's directory with all its marker files. Changes nothing.
 *
 *   raftkv-standing.json      how the files relate to their cluster (own-files.ts)
 *   raftkv-refused-order      the last recovery order that this member has invalidated; a platform may store it instead
 *   server_N.forced           the previous start was told to force a cluster (force-mark.ts)
 *   server_N/damage-found     a running member has found damage
 *   server_N/retired          the member has rejoined with other files
 *   server_N/other-history    these files have diverged from the running cluster. The file has the reason, or is empty
 *   server_N/claimed          another cluster lists this address. The file has a `ClaimingCluster`, or is empty
 *
 * One more marker, server_N/corrupt, takes effect later. It makes loading the data fail, which the member treats as
 * damage beyond repair.
 */
import { RaftKvError, raftKvErrorOrRethrow } from "../../../base/errors.ts";
import type { MemberId } from "../../../engine/raft/entry.ts";
import type { FileSystem } from "../../../engine/storage/fs/file-system.ts";
import type { ServerIdentity } from "../../../engine/storage/identity.ts";
import { decodeFormat1State } from "../../../engine/storage/legacy/format1-state.ts";
import {
  hasDamagedStateFile,
  isMarkedDamaged,
  isMarkedAsEarlierIncarnation,
} from "../../../engine/storage/rebuild/damage.ts";
import { readRecoverableState } from "../../../engine/storage/rebuild/recoverable-state.ts";
import { readRequiredFile } from "../../../engine/storage/recovery/log-recovery.ts";
import {
  criteriaForRankingSurvivor,
  readStoppedServerFiles,
} from "../../../engine/storage/recovery/stopped-server.ts";
import {
  ADDRESS_CONFLICT_MARKER_FILE,
  DIVERGED_MARKER_FILE,
  type ServerPaths,
  listServerIdsOnDisk,
  serverPaths,
} from "../../../engine/storage/server-files.ts";
import { closeSegments } from "../../../engine/storage/snapshot/checkpoint-loading.ts";
import { decodeStateFile, readIdentities } from "../../../engine/storage/state-file.ts";
import { firstRecordOf } from "../../../engine/storage/text-record.ts";
import { PeerAddressFile } from "../../peer-hint.ts";
import type {
  ClaimingCluster,
  FilesCondition,
  ReplicaState,
  NoFiles,
  OwnFilesState,
} from "../model/facts.ts";
import { type StartupIntent, prefersJoiningToBootstrapping } from "../model/intent.ts";
import { ForcedStartMarker } from "./force-mark.ts";
import {
  type StateLocation,
  findSetAsideCluster,
  readMembershipRecord,
  readTextOrEmpty,
} from "./own-files.ts";
import { replicaStateFromStatus } from "./survey.ts";

export const REFUSED_RECOVERY_ORDER_FILE = "raftkv-refused-order";

/**
 * Describes the data directory. Reads only small files, unless the state file is damaged. Rejects with RaftKvError if
 * the files cannot be read, or do not belong to this member.
 */
export async function readLocalState(
  location: StateLocation,
  intent: StartupIntent,
): Promise<NoFiles | OwnFilesState> {
  const { fs, stateDirectory } = location;
  const isAutomatic = intent.kind === "automatic";
  const refusedOrder = isAutomatic
    ? await readTextOrEmpty(fs, `${stateDirectory}/${REFUSED_RECOVERY_ORDER_FILE}`)
    : "";
  const id = (isAutomatic ? null : intent.id) ?? (await findServerIdInDirectory(fs, stateDirectory));
  const files = id === null ? null : serverPaths(stateDirectory, id);
  const isStateDamaged = files !== null && (await hasDamagedStateFile(fs, files));
  if (files === null || (!isStateDamaged && !fs.exists(files.stateFile)))
    return {
      kind: "empty",
      refusedOrder,
      clusterOfSetAsideFiles: isAutomatic ? await findSetAsideCluster(location) : null,
    };
  const identity = isStateDamaged ? await recoverIdentity(fs, files, intent) : await readIdentity(fs, files);
  const { clusterId, members, formerClusters = [], yieldsToClaims = false } = identity;
  const { serverId } = files;
  // A force leaves the marker behind, but makes the files those of an intended cluster.
  const claimingCluster = yieldsToClaims ? await readClaimingCluster(fs, files) : null;
  const { peers: hinted, cancelledOrderTerms } = await new PeerAddressFile(
    fs,
    files.directory,
    clusterId,
  ).read();
  return {
    ...(isAutomatic
      ? await readMembershipRecord(location, clusterId, serverId)
      : { clusterId, id: serverId, standing: "member" }),
    kind: "files",
    refusedOrder,
    condition: claimingCluster === null ? detectFilesCondition(fs, files, intent, isStateDamaged) : "claimed",
    ...(claimingCluster !== null && { claimingCluster }),
    lastForceNewClusterOutcome: await new ForcedStartMarker(
      fs,
      stateDirectory,
      serverId,
    ).lastForceNewClusterOutcome(),
    savedMemberAddresses: [...members.map(({ address }) => address), ...hinted],
    cancelledOrderTerms,
    formerClusters,
    yieldsToClaims,
    logSummary: "unread",
    startupPhase: "closed",
  };
}

async function readClaimingCluster(
  fs: FileSystem,
  { directory }: ServerPaths,
): Promise<ClaimingCluster | null> {
  const path = `${directory}/${ADDRESS_CONFLICT_MARKER_FILE}`;
  const json = fs.exists(path) ? firstRecordOf(await fs.readFile(path)) : null;
  return json === null ? null : (JSON.parse(json) as ClaimingCluster);
}

function detectFilesCondition(
  fs: FileSystem,
  files: ServerPaths,
  intent: StartupIntent,
  isStateDamaged: boolean,
): FilesCondition {
  if (fs.exists(`${files.directory}/${DIVERGED_MARKER_FILE}`)) return "forked";
  if (
    prefersJoiningToBootstrapping(intent) &&
    fs.exists(`${files.directory}/${ADDRESS_CONFLICT_MARKER_FILE}`)
  )
    return "claimed";
  if (isMarkedAsEarlierIncarnation(fs, files)) return "retired";
  return isStateDamaged || isMarkedDamaged(fs, files) ? "damaged" : "intact";
}

async function readIdentity(fs: FileSystem, { stateFile }: ServerPaths): Promise<ServerIdentity> {
  const bytes = await readRequiredFile(fs, stateFile);
  return (decodeFormat1State(stateFile, bytes) ?? decodeStateFile(stateFile, bytes)).identity;
}

/**
 * Recovers the member's identity when the state file is damaged. This requires reading the whole log, so only a member
 * with --auto-join does it here. Other members get a blank identity until their files are repaired.
 */
async function recoverIdentity(
  fs: FileSystem,
  files: ServerPaths,
  intent: StartupIntent,
): Promise<ServerIdentity> {
  const { serverId } = files;
  const found = intent.kind === "automatic" ? await readRecoverableState(fs, files, serverId) : null;
  return { serverId, clusterId: found?.clusterId ?? "", members: found?.configuration ?? [] };
}

/**
 * Finds the log's end by reading all of the member's files. Resolves to "unreadable" if they are so damaged that even
 * --force-new-cluster could not use them. Rejects with RaftKvError for failures other than damage.
 */
export async function readReplicaStateFromFiles(
  { fs, stateDirectory, processId }: StateLocation & { readonly processId: string },
  { id, condition, startupPhase }: OwnFilesState,
): Promise<ReplicaState | "unreadable"> {
  const stopped = await readStoppedServerFiles(fs, stateDirectory, id, true).catch(raftKvErrorOrRethrow);
  if (stopped instanceof RaftKvError) {
    if (stopped.code === "corruption" || condition === "beyondRepair") return "unreadable";
    throw stopped;
  }
  const { identity, hardState, lastPosition, configurationsNewestFirst, segments } = stopped;
  await closeSegments(segments);
  const replica = replicaStateFromStatus({
    id,
    clusterId: identity.clusterId,
    processId,
    role: "follower",
    term: hardState.currentTerm,
    lastLogIndex: lastPosition.index,
    lastLogTerm: lastPosition.term,
    abstains: hardState.abstainsUntil !== null,
    members: configurationsNewestFirst[0] ?? [],
    // The index of the configuration entry is not known here, so use its upper bound, the last log index. That is
    // accurate enough until the files are open.
    configurationIndex: lastPosition.index,
  });
  const rank = criteriaForRankingSurvivor(stopped);
  return {
    ...replica,
    ...rank,
    mayVote: rank.mayVote && condition === "intact" && startupPhase !== "repairing",
  };
}

/** Returns the id of the server whose files are in the directory; null if there are none. */
export async function findServerIdInDirectory(fs: FileSystem, directory: string): Promise<MemberId | null> {
  const [id, ...otherIds] = await listServerIdsOnDisk(fs, directory);
  if (
    id !== undefined &&
    otherIds.length === 0 &&
    (await hasDamagedStateFile(fs, serverPaths(directory, id)))
  )
    return id;
  const [identity, ...others] = await readIdentities(fs, directory);
  if (others.length > 0 || identity?.members.some(({ address }) => address === "")) {
    const how = 'start it with "raftkv", or use --restore with an empty --data-dir';
    throw new RaftKvError(
      "failedPrecondition",
      `${directory} has a cluster whose addresses are in config.ini: ${how}`,
    );
  }
  return identity?.serverId ?? null;
}

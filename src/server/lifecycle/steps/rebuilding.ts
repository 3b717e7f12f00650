/**
 * Starts a member whose files are damaged, or retired by a later incarnation (rules P4, P18). The member keeps its
 * ports open, lets peers read its files, and tries these repairs in turn. Retired files allow only the third.
 *
 *   1. Correct a flipped bit in the state file, or make another local repair (storage/rebuild/local-repair.ts).
 *   2. Fetch the damaged data from other members, without losing a vote or an entry (storage/rebuild/rebuild.ts).
 *   3. Set the files aside, and rejoin as after a lost disk (rejoin.ts).
 *   4. If there is no leader to allow a rejoin, recreate a lost state file from all voters' answers (term-poll.ts).
 *
 * If the files were copied from a running member, each attempt first polls the voters to see whether the copy can be
 * used (copied-member.ts). No file is discarded before a repair succeeds, because it may have the last copy of an
 * entry.
 */

import {
  createReadFileRpcHandler,
  fetchValuesHandler,
  remoteFileChunkReader,
} from "../../../api/peer/member-files.ts";
import { backoffMs, type Backoff } from "../../../base/backoff.ts";
import { isDiskFull, RaftKvError } from "../../../base/errors.ts";
import { pauseUnlessAborted } from "../../../base/clock.ts";
import { FREE_DISK_SHARE_TO_COPY_DAMAGED_FILE } from "../../../engine/node/maintenance/disk-policy.ts";
import { findMemberById, type Configuration } from "../../../engine/raft/configuration.ts";
import { makeDirectoryDurably } from "../../../engine/storage/fs/durable-files.ts";
import {
  repairStateFileBitFlip,
  findDamage,
  type StorageDamage,
  EarlierIncarnationError,
} from "../../../engine/storage/rebuild/damage.ts";
import { saveDamagedCopy, readDamagedFile } from "../../../engine/storage/rebuild/damaged-files.ts";
import { resetFilesForRejoin, rebuildFiles } from "../../../engine/storage/rebuild/rebuild.ts";
import {
  readRecoverableState,
  type RecoverableState,
} from "../../../engine/storage/rebuild/recoverable-state.ts";
import { filePathFromError } from "../../../engine/storage/refusal.ts";
import { listServerIdsOnDisk } from "../../../engine/storage/server-files.ts";
import { takeLock } from "../../../engine/storage/server-storage.ts";
import { fetchServerStatuses } from "../../../net/probe.ts";
import { freeDiskBytes } from "../../disk-sizes.ts";
import { addressesOfOthers, whileHoldingPort, type FileRepairContext } from "./new-server.ts";
import { planRejoin } from "./rejoin.ts";
import { truncateDamagedLogTail, restoreStateFile } from "../../../engine/storage/rebuild/local-repair.ts";
import { DuplicateMemberError } from "../../membership/own-address.ts";
import { mayHaveAuthEnabled } from "./saved-users.ts";
import { PeerAddressFile } from "../../peer-hint.ts";
import { removeFile } from "../../../engine/storage/fs/removal.ts";
import type { MemberId } from "../../../engine/raft/entry.ts";
import type { RecoverableFileSet } from "../../../engine/storage/copies/recovery-candidate.ts";
import { replaceLostStateFile } from "../../../engine/storage/rebuild/lost-state.ts";
import { tryAcceptCopiedFiles, findUsableStateIfFilesWereCopied } from "./copied-member.ts";
import { damagedFilesAdvice, salvageAdvice } from "../../../health/advice.ts";
import type { ServerStatus } from "../../../../proto/raft.ts";
import { pollTerms } from "./term-poll.ts";

const STATUS_TIMEOUT_MS = 2000;
/** Repair attempts back off exponentially, because each one may read the logs of all members. */
const REPAIR_RETRY_BACKOFF: Backoff = { firstMs: 250, maxMs: 4000 };
/**
 * How long a damaged member searches for a leader through which it can rejoin. The timeout is short, because the
 * cluster may be unable to elect a leader without this member. The member must then go back to repairing its files.
 */
const FIND_LEADER_TIMEOUT_MS = 2000;
const EARLIER_INCARNATION_MESSAGE =
  "the files of this member are retired. It rejoins as soon as a majority of the voters runs without it: start all members";
const FILES_DAMAGED_MESSAGE =
  "the files of this member are damaged, and stay as they are until other members can supply the data. Start all members.";
/** The advice for members with --auto-join, which ignore --force-new-cluster and need a recovery order. */
const RECOVERY_ORDER_ADVICE = "run the command that the members log when they have no leader";

/** Sets the files of an earlier incarnation aside, and gives the member new ones. */
export async function replaceFilesOfEarlierIncarnation(server: FileRepairContext): Promise<void> {
  const { fs, filePaths, id } = server;
  const lock = await takeLock(fs, filePaths, id);
  await rebuildFilesFromPeers(server, {
    error: new EarlierIncarnationError(id),
    path: filePaths.stateFile,
  }).finally(() => lock.release());
}

/**
 * Repairs damaged files. Resolves to false if there is no damage. Rejects with the original corruption error if no
 * other member is known that could supply the data.
 */
export async function rebuildIfDamaged(server: FileRepairContext): Promise<boolean> {
  const { fs, filePaths, id, metrics } = server;
  const damage = await findDamage(fs, filePaths, id);
  if (damage === null) return false;
  const hadDirectory = (await fs.listDirectory(filePaths.directory)) !== null;
  await makeDirectoryDurably(fs, filePaths.directory);
  const lock = await takeLock(fs, filePaths, id);
  try {
    const damaged = await readDamagedFile(fs, damage.path);
    let left: StorageDamage | null = damage;
    // Do not truncate a damaged log tail in copied files. After a truncation, the member abstains until it has received
    // the lost entries again. If all members start from copies, those entries might exist nowhere, and it would abstain
    // forever.
    const cuts = (await findUsableStateIfFilesWereCopied(server)) === null ? [truncateDamagedLogTail] : [];
    for (const repair of [repairStateFileBitFlip, restoreStateFile, ...cuts])
      if (left !== null && (await repair(fs, filePaths))) left = await findDamage(fs, filePaths, id);
    if (left !== null) await rebuildFilesFromPeers(server, left);
    const maxCopyBytes =
      ((await freeDiskBytes(server.system, filePaths.directory)) ?? Infinity) *
      FREE_DISK_SHARE_TO_COPY_DAMAGED_FILE;
    const kept = await saveDamagedCopy(fs, filePaths, {
      ...damaged,
      bytes: damaged.bytes.subarray(0, maxCopyBytes),
    });
    // If the file named in the error is missing, `damage.path` falls back to the state file's path. Mention the saved
    // copy only if it is a copy of the file named in the error.
    const isCopy = damaged.bytes.length > 0 && filePathFromError(damage.error) === damage.path;
    const why = isCopy ? `${damage.error.problem}. A copy is in ${kept}` : damage.error.problem;
    metrics.repairs.record({ what: "rebuild", why });
    return true;
  } catch (error) {
    // Remove the empty directory that this repair has created. Otherwise, if an operator restored the original
    // directory with `mv`, it would end up inside the empty one.
    if (!hadDirectory) {
      await removeFile(fs, filePaths.lockFile, "noData");
      await fs.removeDirectory(filePaths.directory);
    }
    throw error;
  } finally {
    await lock.release();
  }
}

/** Retries until peers have supplied the data. Rejects with `damage.error` if no peer is known. */
async function rebuildFilesFromPeers(server: FileRepairContext, damage: StorageDamage): Promise<void> {
  const { fs, filePaths, id, log, options } = server;
  const isRetired = damage.error instanceof EarlierIncarnationError;
  const fault = isRetired ? "retired" : "damaged";
  let recoverable = await readRecoverableState(fs, filePaths, id);
  if (!isRetired && (await rebuildFiles(fs, filePaths, recoverable, []).catch(falseIfDiskFull))) return;
  const { clusterId, configuration } = recoverable;
  const { peers: hinted } = await new PeerAddressFile(fs, filePaths.directory, clusterId ?? "").read();
  const contacts = [...new Set([...(await knownPeerAddresses(server, configuration)), ...hinted])];
  if (clusterId === null || contacts.length === 0) throw damage.error;
  const event = isRetired ? undefined : "damage";
  log.warn(`the files of this member are ${fault}: rebuilding them`, { why: damage.error.problem }, event);
  const knownState = {
    members: configuration,
    isAuthEnabled: await mayHaveAuthEnabled(server, recoverable, contacts),
  };
  const advice =
    options.intent.kind === "manual"
      ? damagedFilesAdvice(filePaths.stateDir, filePaths.stateFile)
      : `If their files are lost for good, ${RECOVERY_ORDER_ADVICE}. ${salvageAdvice(filePaths.stateFile)}`;
  const message = isRetired ? EARLIER_INCARNATION_MESSAGE : `${FILES_DAMAGED_MESSAGE} ${advice}`;
  let reason = "";
  let copy = isRetired ? null : await findUsableStateIfFilesWereCopied(server);
  const keepTrying = async (): Promise<void> => {
    for (let attempts = 1; ; attempts++) {
      const unanswered = copy === null ? "" : await acceptCopiedFilesOrSayWhyNot(server, copy);
      if (unanswered === null) return;
      const failure = await attemptRebuild(server, recoverable, clusterId, contacts, isRetired);
      if (failure === null) return;
      if (!isRetired && copy === null && (await tryReplaceLostStateFile(server, recoverable, clusterId)))
        return;
      const obstacle = unanswered || failure;
      if (obstacle !== reason) log.error(message, { reason: obstacle }, event);
      reason = obstacle;
      server.onWaitingForPeers?.();
      await pauseUnlessAborted(server.system.clock, backoffMs(REPAIR_RETRY_BACKOFF, attempts), options.stop);
      if (options.stop.aborted) throw damage.error;
      knownState.isAuthEnabled ||= await mayHaveAuthEnabled(server, recoverable, contacts);
      if (isRetired) continue;
      // An operator may have put a file back meanwhile.
      if ((await findDamage(fs, filePaths, id)) === null) return;
      recoverable = await readRecoverableState(fs, filePaths, id);
      copy = await findUsableStateIfFilesWereCopied(server);
    }
  };
  await whileHoldingPort(
    { ...server, knownState },
    keepTrying,
    {
      ReadFile: createReadFileRpcHandler(fs, filePaths, clusterId, () => copy?.lastPosition ?? null),
      FetchValues: fetchValuesHandler(fs, filePaths, clusterId),
    },
    () => `has ${fault} files, and waits for the other members: ${reason}`,
  );
}

/** Tries once to rebuild from peers or to rejoin. Resolves to null on success, or else to what the member waits for. */
async function attemptRebuild(
  server: FileRepairContext,
  recoverable: RecoverableState,
  clusterId: string,
  contacts: readonly string[],
  isRetired: boolean,
): Promise<string | null> {
  const { fs, filePaths, id, authenticator } = server;
  const running = (await fetchServerStatuses(authenticator.dialer, contacts, STATUS_TIMEOUT_MS))
    .filter((status) => status.clusterId === clusterId)
    .toSorted((a, b) => b.lastApplied - a.lastApplied);
  const [latest] = running;
  const members = latest?.members ?? recoverable.configuration;
  const others = addressesOfOthers(server, members);
  using connections = new DisposableStack();
  const sources = (others.length > 0 ? others : contacts).map(
    (at) => connections.use(remoteFileChunkReader(authenticator.privilegedDialer, at, clusterId)).source,
  );
  try {
    if (!isRetired && (await rebuildFiles(fs, filePaths, recoverable, sources).catch(falseIfDiskFull)))
      return null;
    if (latest === undefined) return "no other member is running with intact files";
    const voters = members.filter(({ voter }) => voter);
    if (voters.length === 1 && voters[0]?.id === id) return adviceForDamagedSoleVoter(server, latest);
    const hasIntactPeer =
      voters.length <= 2 && running.some((other) => peerHasAllCommittedEntries(id, other));
    if (
      !isRetired &&
      hasIntactPeer &&
      (await truncateDamagedLogTail(fs, filePaths, true)) &&
      (await findDamage(fs, filePaths, id)) === null
    )
      return null;
    const { identity, hardState } = await planRejoin(
      server,
      { clusterId, members: voters },
      isRetired ? undefined : FIND_LEADER_TIMEOUT_MS,
    );
    const { formerClusters } = recoverable.stateFileContent?.identity ?? {};
    await resetFilesForRejoin(
      fs,
      filePaths,
      { ...identity, ...(formerClusters ? { formerClusters } : {}) },
      hardState,
    );
    return null;
  } catch (error) {
    if (error instanceof RaftKvError && error.code !== "io" && !(error instanceof DuplicateMemberError))
      return error.message;
    throw error;
  }
}

/**
 * Tries once to accept files that were copied from a running member (copied-member.ts). Resolves to null on success, or
 * else to what the member waits for.
 */
async function acceptCopiedFilesOrSayWhyNot(
  server: FileRepairContext,
  copy: RecoverableFileSet,
): Promise<string | null> {
  const poll = await pollTerms(server, copy.stateFileContent.identity.clusterId, copy.configuration);
  if (await tryAcceptCopiedFiles(server, copy, poll)) return null;
  const silent = poll.unreachableVoters.map(
    (member) => `server ${member.id} does not respond at ${server.addresses.addressToDial(member)}`,
  );
  return `they are a copy of a running member, which needs a leader or all voters: ${silent.join("; ") || "a voter cannot tell where its log ended"}`;
}

/**
 * Replaces a lost state file if all voters report their terms. This is the last resort for a cluster without a leader:
 * if there is a leader, the member can rejoin instead. Resolves to whether the files are usable.
 */
async function tryReplaceLostStateFile(
  server: FileRepairContext,
  { stateFileContent, configuration }: RecoverableState,
  clusterId: string,
): Promise<boolean> {
  const { fs, filePaths, id, log } = server;
  if (stateFileContent !== null || !configuration.some((member) => member.voter && member.id !== id))
    return false;
  const { unreachableVoters, hasLeader, highestTerm } = await pollTerms(server, clusterId, configuration);
  if (unreachableVoters.length > 0 || hasLeader) return false;
  if (!(await replaceLostStateFile(fs, filePaths, highestTerm).catch(falseIfDiskFull))) return false;
  const repair = `${filePaths.stateFile}: replaced it, after all voters have reported their terms`;
  log.warn("repaired", { repair }, "repaired");
  await truncateDamagedLogTail(fs, filePaths);
  return (await findDamage(fs, filePaths, id)) === null;
}

/**
 * Returns whether `other` is certain to have every committed entry. That holds if it is the only voter besides `id` and is not
 * abstaining, because every majority then includes it.
 */
function peerHasAllCommittedEntries(id: MemberId, other: ServerStatus): boolean {
  const voters = other.members.filter((member) => member.voter && member.id !== id);
  return voters.length === 1 && voters[0]?.id === other.id && !other.abstains;
}

function adviceForDamagedSoleVoter({ options }: FileRepairContext, learner: ServerStatus): string {
  const byFlags = "stop all members and start the one with the most entries once with --force-new-cluster";
  return (
    `this member is the only voter, and no learner can prove that it has every write. Server ${learner.id} has applied the entries up to ` +
    `${learner.lastApplied}. Put an intact copy of the file back, or ${options.intent.kind === "manual" ? byFlags : RECOVERY_ORDER_ADVICE}`
  );
}

/**
 * Returns the addresses of peers that may help with a repair: the members of `configuration`, and the addresses given
 * in the flags. If the configuration is lost (empty), the servers that share this state directory are assumed to be the
 * members. Returns no address if the configuration lists only this member.
 */
async function knownPeerAddresses(
  server: FileRepairContext,
  configuration: Configuration,
): Promise<readonly string[]> {
  const { fs, stateDirectory, id, options } = server;
  const isKnown = findMemberById(configuration, id) !== null;
  const neighbours = (await listServerIdsOnDisk(fs, stateDirectory)).map((each) => ({
    id: each,
    address: "",
    voter: true,
  }));
  const members = configuration.length > 0 ? configuration : neighbours;
  const known = addressesOfOthers(server, members);
  return [...new Set([...known, ...(isKnown && known.length === 0 ? [] : options.peerAddressesFromFlags)])];
}

/**
 * Turns a full-disk error into false, and rethrows other errors. The caller can then fall back to rejoining with empty
 * files, which needs less space.
 */
function falseIfDiskFull(error: unknown): false {
  if (isDiskFull(error)) return false;
  throw error;
}

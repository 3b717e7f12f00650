/**
 * Starts a member from a copy of its files (rule P20). The original may have voted or acknowledged entries after the
 * copy was made, so the member first asks all voters for their terms and log positions (term-poll.ts).
 *
 * If some voters do not respond, the member stops waiting for them once a majority is up, or after a timeout. It keeps
 * waiting while another voter is still reading its own copy (reading-notice.ts). Then the first matching case applies:
 * - The files are certainly a copy, and some voter has reported every entry that the copy records as synced. The member
 *   starts, and votes only for candidates that have the highest reported position.
 * - The timeout has passed or there is a leader, and the copied files are consistent. The member starts as usual.
 * - The copied files are inconsistent. The member keeps polling. After the timeout, it also tries to complete its files
 *   from those of other members (rebuilding.ts).
 *
 * A start without all voters' answers has the same risks as a start from a volume snapshot. If a leader is
 * elected that may lack writes, the revision jumps (engine/node/checks/given-up-writes.ts).
 */
import { createReadFileRpcHandler } from "../../../api/peer/member-files.ts";

import { pause } from "../../../base/clock.ts";
import { RaftKvError } from "../../../base/errors.ts";
import { REUSED_REVISIONS_WARNING } from "../../../engine/kv/revision-jump.ts";
import { votersOf } from "../../../engine/raft/configuration.ts";
import { hardStateAfterLostLogTail, hardStateAfterForgottenVotes } from "../../../engine/raft/hard-state.ts";
import { isLessUpToDate, LOG_ORIGIN, type LogPosition } from "../../../engine/raft/snapshot-position.ts";
import type { RecoverableFileSet } from "../../../engine/storage/copies/recovery-candidate.ts";
import {
  switchToRecoveredFiles,
  findRecoverableFileSetInCopy,
  detectCopiedFiles,
  type CopiedFiles,
} from "../../../engine/storage/copies/copied-files.ts";
import { writeRewoundMark } from "../../../engine/storage/copies/rewound-mark.ts";
import { findDamage } from "../../../engine/storage/rebuild/damage.ts";
import { laterPosition } from "../../../engine/storage/rebuild/log-end.ts";
import { readRecoverableState } from "../../../engine/storage/rebuild/recoverable-state.ts";
import { recordLostLogTail } from "../../../engine/storage/rebuild/set-aside.ts";
import { unreferencedFiles } from "../../../engine/storage/recovery/left-overs.ts";
import { readSyncedEnd } from "../../../engine/storage/recovery/log-recovery.ts";
import { isSegmentFile } from "../../../engine/storage/server-files.ts";
import { takeLock } from "../../../engine/storage/server-storage.ts";
import { addressesOfOthers, whileHoldingPort, type FileRepairContext } from "./new-server.ts";
import { announceReadingCopy, findMembersReadingCopies } from "./reading-notice.ts";
import { mayHaveAuthEnabled } from "./saved-users.ts";
import { type TermPollResult, pollTerms } from "./term-poll.ts";

/**
 * How long a member with copied files waits for all voters to report their log positions. The members' copies may end
 * at different entries. Without the wait, two members with shorter logs could elect a leader that lacks the third
 * member's entries.
 */
const TERM_POLL_TIMEOUT_MS = 5000;
/** How long voters that are reading their copies can prolong that wait. The limit is for a voter whose disk hangs. */
const MAX_WAIT_FOR_READING_VOTERS_MS = 5 * 60_000;
const TERM_POLL_RETRY_DELAY_MS = 100;
const COPY_WARNING =
  "the files of this member are a copy: they lack whatever the original has written since the copy began";
const SHORT_LOG_WARNING =
  "the log of this copy lacks entries that the original had synced. Writes during the copying explain that. If the original was not " +
  "running, or a file vanished during the copying, earlier writes are missing, and only other members or a backup can have them";
const POLL_TIMEOUT_WARNING =
  "some voters have not reported where their logs end. A leader that is elected without them may lack their latest writes";

export interface CopyRecovery {
  /** Whether a usable checkpoint and log were recovered from a copy. */
  readonly isRecovered: boolean;
  /** Whether the member has given up waiting for some voters, so that another wait for them would be in vain. */
  readonly lacksVoters: boolean;
}

export const NO_COPY_RECOVERY: CopyRecovery = { isRecovered: false, lacksVoters: false };

/** Prepares the member's files for a start if they are a copy. */
export async function recoverIfFilesWereCopied(server: FileRepairContext): Promise<CopyRecovery> {
  const { fs, filePaths, id, log } = server;
  const copy = await detectCopiedFiles(fs, filePaths);
  if (copy === null) return NO_COPY_RECOVERY;
  const lock = await takeLock(fs, filePaths, id);
  try {
    // Intact files that are merely "touched" start like originals, because Kubernetes may chown them at every start.
    if (copy.kind === "copy") await announceReadingCopy(server);
    const isLive = copy.kind === "copy" && !copy.wasStoppedCleanly;
    const isReady = !isLive && (await findDamage(fs, filePaths, id)) === null;
    if (copy.kind === "touched" && !isReady) await announceReadingCopy(server);
    const candidate = isReady ? null : await findUsableStateInCopy(server, copy);
    const fields = {
      ...(candidate && { lastLogIndex: candidate.lastPosition.index }),
      syncedIndex: copy.endMark.index,
    };
    if (copy.kind === "copy" || candidate !== null) {
      log.warn(COPY_WARNING, fields, "startedFromCopy");
      if (server.options.keepsRevisions) log.warn(REUSED_REVISIONS_WARNING);
      else await writeRewoundMark(fs, filePaths, "copy");
    }
    if (candidate === null) return NO_COPY_RECOVERY;
    if (isLessUpToDate(candidate.lastPosition, copy.endMark)) log.warn(SHORT_LOG_WARNING, fields);
    const { isAccepted, poll } = await pollVotersAndAcceptCopiedFiles(server, candidate, copy);
    // Opening the accepted files reads them again, and the other voters may not have polled this member yet.
    if (isAccepted) await announceReadingCopy(server);
    return { isRecovered: true, lacksVoters: poll.unreachableVoters.length > 0 };
  } finally {
    await lock.release();
  }
}

/**
 * Resolves to a consistent checkpoint and log from copied files. Resolves to null if none is found, if the files are
 * not a copy, or if `tryAcceptCopiedFiles` has already accepted them.
 */
export async function findUsableStateIfFilesWereCopied(
  server: FileRepairContext,
): Promise<RecoverableFileSet | null> {
  const copy = await detectCopiedFiles(server.fs, server.filePaths);
  return copy && findUsableStateInCopy(server, copy);
}

/**
 * Finds a consistent checkpoint and log in copied files. Resolves to null if a truncated log file has lost synced
 * entries, because only --force-new-cluster may accept such a loss.
 */
async function findUsableStateInCopy(
  { fs, filePaths }: FileRepairContext,
  copy: CopiedFiles,
): Promise<RecoverableFileSet | null> {
  const candidate = await findRecoverableFileSetInCopy(fs, filePaths, copy);
  // `isLastLogFileTruncated` relies on knowing which file sizes normal writing can produce. Older releases may have
  // padded log files to other sizes, so ignore the flag for their files. Their end marks have no `origin`.
  if (copy.endMark.origin === undefined) return candidate;
  return candidate?.isLastLogFileTruncated && isLessUpToDate(candidate.lastPosition, copy.endMark)
    ? null
    : candidate;
}

/**
 * Tries to accept the copied files as this member's state, and resolves to whether it did. The caller must hold the
 * member's lock.
 *
 * The original member may have acknowledged more entries after the copy was made. To get them back, this member must
 * catch up to `highestLogPosition`. If the term poll could not determine that position, the files are not accepted.
 */
export async function tryAcceptCopiedFiles(
  { fs, filePaths, id }: FileRepairContext,
  candidate: RecoverableFileSet,
  { highestLogPosition, highestTerm }: TermPollResult,
): Promise<boolean> {
  const { stateFileContent, lastPosition, configuration } = candidate;
  // With an empty configuration, the poll had no voters to ask, and so proves nothing.
  if (highestLogPosition === null || configuration.length === 0) return false;
  const voted = hardStateAfterForgottenVotes(
    stateFileContent.hardState,
    Math.max(highestTerm, highestLogPosition.term, lastPosition.term),
    id,
  );
  const hardState = isLessUpToDate(lastPosition, highestLogPosition)
    ? hardStateAfterLostLogTail(voted, highestLogPosition)
    : voted;
  const synced = await readSyncedEnd(fs, filePaths.directory, stateFileContent);
  if ((synced?.index ?? 0) > Math.max(lastPosition.index, highestLogPosition.index)) {
    const unused = await unreferencedFiles(fs, filePaths, stateFileContent);
    await recordLostLogTail(fs, filePaths, unused.filter(isSegmentFile));
  }
  await switchToRecoveredFiles(fs, filePaths, candidate, hardState);
  return true;
}

interface LastPoll {
  readonly poll: TermPollResult;
  /** Whether the copied files were accepted. */
  readonly isAccepted: boolean;
}

/** Answers the other voters' polls while it polls them. */
async function pollVotersAndAcceptCopiedFiles(
  server: FileRepairContext,
  candidate: RecoverableFileSet,
  copy: CopiedFiles,
): Promise<LastPoll> {
  const { fs, filePaths, id } = server;
  const { configuration, stateFileContent, lastPosition } = candidate;
  const { clusterId } = stateFileContent.identity;
  const keepAsking = (): Promise<LastPoll> => pollUntilAcceptedOrTimedOut(server, candidate, copy);
  if (votersOf(configuration).every((voter) => voter === id)) return keepAsking();
  const contacts = addressesOfOthers(server, configuration);
  const isAuthEnabled = await mayHaveAuthEnabled(
    server,
    await readRecoverableState(fs, filePaths, id),
    contacts,
  );
  return whileHoldingPort(
    { ...server, knownState: { isAuthEnabled, members: configuration } },
    keepAsking,
    { ReadFile: createReadFileRpcHandler(fs, filePaths, clusterId, () => lastPosition) },
    () => "has a copy of its files, and waits for the other voters",
  );
}

/**
 * Gives up early if there is a leader. Rejects with RaftKvError if the
 * member is asked to stop, because opening the files would make the next start take them for originals.
 */
async function pollUntilAcceptedOrTimedOut(
  server: FileRepairContext,
  candidate: RecoverableFileSet,
  copy: CopiedFiles,
): Promise<LastPoll> {
  const { log, options } = server;
  const { clock } = server.system;
  const { configuration, stateFileContent } = candidate;
  const otherVoters = addressesOfOthers(
    server,
    configuration.filter(({ voter }) => voter),
  );
  const latestEndMs = clock.nowMs() + MAX_WAIT_FOR_READING_VOTERS_MS;
  const seenReaders = new Set<string>();
  // This position is kept across polls, because a voter that has stopped waiting is silent while it opens its files.
  let highestReported = LOG_ORIGIN;
  for (let endMs = clock.nowMs() + TERM_POLL_TIMEOUT_MS; ; await pause(clock, TERM_POLL_RETRY_DELAY_MS)) {
    const [poll, readers] = await Promise.all([
      pollTerms(server, stateFileContent.identity.clusterId, configuration),
      findMembersReadingCopies(server, otherVoters),
    ]);
    if (options.stop.aborted) throw new RaftKvError("unavailable", "stopped before the member had started");
    highestReported = laterPosition(highestReported, poll.highestReportedPosition);
    if (readers.length > 0) endMs = Math.min(clock.nowMs() + TERM_POLL_TIMEOUT_MS, latestEndMs);
    if (await tryAcceptCopiedFiles(server, candidate, poll)) return { poll, isAccepted: true };
    if (poll.hasLeader) return { poll, isAccepted: false };

    for (const address of readers.filter((reader) => !seenReaders.has(reader))) {
      seenReaders.add(address);
      log.info("waiting for a voter that is still reading a copy of its files", { address });
    }
    const isTimedOut = clock.nowMs() > endMs;
    if (isTimedOut)
      log.warn(POLL_TIMEOUT_WARNING, { unreachable: addressesOfOthers(server, poll.unreachableVoters) });
    // A voter that has just finished reading gives no notice, although it may not have answered this poll in full.
    const stopsWaiting = isTimedOut || (poll.isMajorityUp && seenReaders.size === 0);
    if (stopsWaiting && mayStartWithoutAllAnswers(copy, highestReported)) {
      const answered = { ...poll, highestLogPosition: highestReported };
      return { poll, isAccepted: await tryAcceptCopiedFiles(server, candidate, answered) };
    }
    if (isTimedOut) return { poll, isAccepted: false };
  }
}

/**
 * Without all voters' answers, this member may forget an entry that it has acknowledged: the entry's other replica may
 * be on an unreachable voter. That risk is accepted only for files that are certainly a copy. Files of kind "touched"
 * merely have changed attributes, and may be a damaged original.
 */
function mayStartWithoutAllAnswers(copy: CopiedFiles, highestReported: LogPosition): boolean {
  return copy.kind === "copy" && !isLessUpToDate(highestReported, copy.endMark);
}

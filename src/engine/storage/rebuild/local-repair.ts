/**
 * The repairs that a stopped member makes without data from other members. Each resolves to whether it changed a file.
 * The caller must hold the lock of the member's directory.
 */
import { requireDefined } from "../../../base/assert.ts";
import { votersOf } from "../../raft/configuration.ts";
import { hardStateAfterLostLogTail } from "../../raft/hard-state.ts";
import { isLessUpToDate, type LogPosition } from "../../raft/snapshot-position.ts";
import { replaceFile } from "../fs/durable-files.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { truncateOpenFile, removeFile } from "../fs/removal.ts";
import { EndMark } from "../log/end-mark.ts";
import { tryRead } from "../read-outcome.ts";
import {
  latestConfiguration,
  loadServerFilesExceptSegments,
  type LoadedServerFiles,
} from "../recovery/server-recovery.ts";
import { STATE_COPY_FILE, type ServerPaths } from "../server-files.ts";
import { encodeStateFile, writeCopyOfStateFileAtStartup } from "../state-file.ts";
import { COMMIT_HINT_FILE, encodeCommitHint, readCommitHint } from "../log/commit-files.ts";
import type { MemberId } from "../../raft/entry.ts";

/**
 * Restores the state file from its copy, if the copy is consistent with the other files. The copy may lack the latest
 * vote, so the member could vote twice in one term. The repair is therefore allowed only for a cluster's sole voter.
 */
export async function restoreStateFile(fs: FileSystem, files: ServerPaths): Promise<boolean> {
  const copy = { ...files, stateFile: `${files.directory}/${STATE_COPY_FILE}` };
  const found = await tryRead(() => loadServerFilesExceptSegments(fs, copy));
  if (found.kind !== "intact" || !isOnlyVoter(found.value) || found.value.log.lostTail !== null) return false;
  const bytes = encodeStateFile(found.value.stateFileContent);
  if (
    !found.value.leftOvers.areSafeToDelete ||
    Buffer.from((await fs.readFile(files.stateFile)) ?? []).equals(bytes)
  )
    return false;
  await replaceFile(fs, files.stateFile, bytes);
  return true;
}

/**
 * Cuts off the damaged end of the log, so that the member can start. The file stays at its path, so an operator can
 * still replace it with an intact copy.
 *
 * If acknowledged entries may be lost, the repair depends on the number of voters:
 *
 * - Three or more: the member abstains from elections until it has the entries again. The repair is refused if the last
 *   acknowledged entry is unknown. `hasIntactPeer` is ignored.
 * - Two, and the other voter has intact files (`hasIntactPeer`): the member need not abstain. The peer is part of every
 *   majority, so it has every committed entry, and every leader needs its vote.
 * - One, or two without an intact peer: the repair is refused, because no leader could be elected while the member
 *   abstains.
 */
export async function truncateDamagedLogTail(
  fs: FileSystem,
  files: ServerPaths,
  hasIntactPeer: boolean = false,
): Promise<boolean> {
  const found = await tryRead(() => loadServerFilesExceptSegments(fs, files));
  if (found.kind !== "intact") return false;
  const { stateFileContent, log } = found.value;
  if (log.lostTail?.canStartAfterTruncating !== true) return false;
  const { lastAcknowledged } = log.lostTail;
  let { hardState } = stateFileContent;
  const isSmall = votersIn(found.value).length < 3;
  if (
    !(hasIntactPeer && isSmall) &&
    (lastAcknowledged === null || isLessUpToDate(log.lastPosition, lastAcknowledged))
  ) {
    if (lastAcknowledged === null || isSmall) return false;
    hardState = hardStateAfterLostLogTail(hardState, lastAcknowledged);
    await replaceFile(fs, files.stateFile, encodeStateFile({ ...stateFileContent, hardState }));
  }
  const file = await fs.openAppend(
    `${files.directory}/${requireDefined(stateFileContent.log.at(-1), "a file can be cut")}`,
  );
  await truncateOpenFile(file, log.entriesEndOffset, "noData")
    .then(() => file.sync())
    .finally(() => file.close());
  await lowerCommitHint(fs, files, stateFileContent.identity.clusterId, log.lastPosition, lastAcknowledged);
  // Replace the copy of the state file, which predates this repair. If lost-state.ts later restored that copy, the member
  // would forget that it must abstain. Delete it first, because a failure of the write is ignored.
  await removeFile(fs, `${files.directory}/${STATE_COPY_FILE}`, "noData");
  await writeCopyOfStateFileAtStartup(fs, files.directory, { ...stateFileContent, hardState });
  await fs.syncDirectory(files.directory);
  await (
    await EndMark.open(fs, files.directory, stateFileContent.identity.clusterId, log.lastPosition)
  ).close();
  return true;
}

/**
 * Keeps the commit hint within a log that now ends at `last`. Without a hint, the remaining entries would count as
 * uncommitted, and a leader whose disk was rolled back could overwrite them (rule D5).
 */
async function lowerCommitHint(
  fs: FileSystem,
  { directory }: ServerPaths,
  clusterId: string,
  last: LogPosition,
  formerLast: LogPosition | null,
): Promise<void> {
  const path = `${directory}/${COMMIT_HINT_FILE}`;
  const hint = await readCommitHint(fs, directory, clusterId);
  if (hint !== null && hint.index <= last.index && !isLessUpToDate(last, hint)) return;
  // The remaining entries are committed if the hinted entry followed them in this log.
  const hasFollowed =
    hint !== null &&
    hint.index > last.index &&
    (hint.term === last.term || (formerLast !== null && !isLessUpToDate(formerLast, hint)));
  if (!hasFollowed) return removeFile(fs, path, "noData");
  await fs.writeFile(path, encodeCommitHint(clusterId, last));
  await fs.syncFile(path);
}

function votersIn({
  stateFileContent: { identity },
  snapshot,
  log,
}: Omit<LoadedServerFiles, "segments">): readonly MemberId[] {
  return votersOf(latestConfiguration({ identity, snapshot, log }));
}

function isOnlyVoter(content: Omit<LoadedServerFiles, "segments">): boolean {
  const voters = votersIn(content);
  return voters.length === 1 && voters[0] === content.stateFileContent.identity.serverId;
}

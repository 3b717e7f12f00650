/**
 * Recreates a member's lost state file, and keeps its log. server/lifecycle/steps/term-poll.ts says when that is safe
 * (rule P21).
 */
import type { Term } from "../../raft/entry.ts";
import { hardStateAfterForgottenVotes } from "../../raft/hard-state.ts";
import { isLessUpToDate } from "../../raft/snapshot-position.ts";
import { recoverableFileSets } from "../copies/recovery-candidate.ts";
import { switchToRecoveredFiles } from "../copies/copied-files.ts";
import { replaceFile } from "../fs/durable-files.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { readEndMark } from "../log/end-mark.ts";
import { readSyncedEnd } from "../recovery/log-recovery.ts";
import { logFileName, type ServerPaths } from "../server-files.ts";
import { encodeStateFile, readCopyOfStateFile } from "../state-file.ts";
import { hasDamagedStateFile } from "./damage.ts";

/**
 * A member that has lost its state file reads its term from the file's spare copy. That copy is not synced, so after a
 * power loss it may say term 7 although the member has voted in term 8. To avoid voting twice in a term, the member
 * skips this many terms. No cluster holds that many elections in the short time by which the copy can lag.
 */
const LOST_STATE_TERM_BUMP = 1000;

/**
 * Writes a new state file to replace a lost one. Resolves to false if the remaining files do not show which entries the
 * member has acknowledged. `highestTerm` is the highest term among all other voters.
 */
export async function replaceLostStateFile(
  fs: FileSystem,
  files: ServerPaths,
  highestTerm: Term,
): Promise<boolean> {
  const { directory, serverId } = files;
  const copy = await readCopyOfStateFile(fs, directory);
  if (copy === null || (await readEndMark(fs, directory, copy.identity.clusterId)) === null) return false;
  const synced = await readSyncedEnd(fs, directory, copy);
  if (synced === null) return false;
  const ownTerm = Math.max(copy.hardState.currentTerm, synced.term) + LOST_STATE_TERM_BUMP;
  const hardState = hardStateAfterForgottenVotes(copy.hardState, Math.max(ownTerm, highestTerm), serverId);
  for await (const found of recoverableFileSets(fs, directory, copy)) {
    const next = logFileName(found.lastPosition.index + 1);
    const lacksFile = copy.log.some((name) => name >= next && !found.stateFileContent.log.includes(name));
    if (
      isLessUpToDate(found.lastPosition, synced) ||
      found.hasHoleInLog ||
      found.firstKnownMissingIndex < Infinity ||
      lacksFile
    )
      continue;
    await switchToRecoveredFiles(fs, files, found, hardState);
    return true;
  }
  // No complete set of files was found, so the log or the checkpoint is damaged as well as the state file. Restore only
  // the state file, and leave the rest to a later repair. That repair needs the recorded end of the log (end-mark.ts),
  // so do not change it.
  if (!synced.coversAllAckedEntries || !(await hasDamagedStateFile(fs, files))) return false;
  await replaceFile(fs, files.stateFile, encodeStateFile({ ...copy, hardState }));
  return true;
}

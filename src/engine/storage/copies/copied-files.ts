/**
 * Recovers a member from a copy of its data directory that a tool such as cp or rsync made while the member was running
 * (rule P20).
 *
 * The tool lists the directory, and then reads the files one by one. The copy contains every write from before the
 * listing, because data files are append-only and obsolete ones are kept for a while (retention/retention-rule.ts).
 *
 * But the state file and the end mark keep changing, so they may be older or newer than the copied data. Recovery
 * therefore cannot rely on them, and searches for a checkpoint and log files that fit together.
 *
 * For example, the tool may copy the log first, and the end mark after the member has synced more entries. Such a short
 * log normally counts as damage (rule P17), so a member starts from it only if origin.ts finds that the directory is a
 * copy. The member then logs a warning. `raftkv check` fails if entries that the copy records as synced are missing
 * from both the copy and all other members.
 */
import type { HardState } from "../../raft/hard-state.ts";
import { isLessUpToDate } from "../../raft/snapshot-position.ts";
import { replaceFile } from "../fs/durable-files.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { truncateOpenFile, removeFile } from "../fs/removal.ts";
import { COMMIT_HINT_FILE, readCommitHint, CLEAN_STOP_FILE } from "../log/commit-files.ts";
import { EndMark, readEndMarkFields, type EndMarkFields } from "../log/end-mark.ts";
import { hasDamagedStateFile } from "../rebuild/damage.ts";
import { localFileChunkReader, readNewestStateFile } from "../rebuild/file-source.ts";
import { setAside } from "../rebuild/set-aside.ts";
import { unreferencedFiles } from "../recovery/left-overs.ts";
import { CORRUPT_MARKER_FILE, END_MARK_FILE, STATE_COPY_FILE, type ServerPaths } from "../server-files.ts";
import { encodeStateFile, type StateFileContent, writeCopyOfStateFileAtStartup } from "../state-file.ts";
import { recoverableFileSets, type RecoverableFileSet } from "./recovery-candidate.ts";
import { provenanceOfDataFiles, type DataFilesProvenance } from "./origin.ts";

export interface CopiedFiles extends DataFilesProvenance {
  readonly stateFileContent: StateFileContent;
  readonly endMark: EndMarkFields;
  /** Whether the member had stopped cleanly, so that its files are all from one moment. */
  readonly wasStoppedCleanly: boolean;
}

/**
 * Checks whether a tool such as cp or rsync may have copied the member's files. Reads only small files.
 *
 * Resolves to null if the files are the originals or are marked as corrupt. Also resolves to null if this member's
 * state file or end mark is missing.
 */
export async function detectCopiedFiles(fs: FileSystem, files: ServerPaths): Promise<CopiedFiles | null> {
  const state = await readNewestStateFile(localFileChunkReader(fs, files));
  if (state?.identity.serverId !== files.serverId || fs.exists(`${files.directory}/${CORRUPT_MARKER_FILE}`))
    return null;
  const mark = await readEndMarkFields(fs, files.directory, state.identity.clusterId);
  if (mark === null) return null;
  const provenance = provenanceOfDataFiles(fs, files.directory, mark.origin);
  // "touched" is ambiguous: either `cp -a` overwrote the files, or chown or chmod ran on the originals. Copying does
  // not damage the state file, so if it is damaged, return null and let the recovery from damage run. The member may
  // have lost its term and vote with that file, and the recovery of a copy does not guard against this loss.
  if (provenance.kind === "touched" && (await hasDamagedStateFile(fs, files))) return null;
  return provenance.kind === "original"
    ? null
    : { ...provenance, stateFileContent: state, endMark: mark, wasStoppedCleanly: mark.bootId === "" };
}

/**
 * Finds a consistent set of files in a copied data directory, without changing anything. The copy is allowed to lack
 * data that the member wrote during the copying. A copy that lacks older data counts as damaged, and the result is
 * null.
 */
export async function findRecoverableFileSetInCopy(
  fs: FileSystem,
  { directory }: ServerPaths,
  copy: CopiedFiles,
): Promise<RecoverableFileSet | null> {
  let best: RecoverableFileSet | null = null;
  for await (const found of recoverableFileSets(fs, directory, copy.stateFileContent)) {
    if (
      isLessUpToDate(found.lastPosition, copy.endMark) &&
      !mayLogBeCopiedBeforeEndMark(fs, directory, copy, found)
    )
      continue;
    // A gap in the log is harmless if it ends after the end mark's index. The member created the file that follows the
    // gap after the end mark had been copied, so the copy is complete without that file.
    if (found.firstKnownMissingIndex > copy.endMark.index) return found;
    if (copy.isOriginalDirectory && (best === null || isLessUpToDate(best.lastPosition, found.lastPosition)))
      best = found;
  }
  return best;
}

/**
 * Returns whether the order of copying can explain a log that is shorter than its end mark file says. That happens if
 * the member appended entries after the log was copied, but before the end mark was.
 */
function mayLogBeCopiedBeforeEndMark(
  fs: FileSystem,
  directory: string,
  copy: CopiedFiles,
  { stateFileContent, hasTornWrite }: RecoverableFileSet,
): boolean {
  if (copy.wasStoppedCleanly) return false;
  if (copy.kind === "copy") return true;
  // The log ends before the position in the end mark, and the files are only "touched" (origin.ts). They may be a copy,
  // or originals that were chowned and have really lost entries. Assume a copy only if nothing suggests a crash or
  // damage: no torn record, no reboot, no missing log file, and no log file modified after the end mark.
  const name = stateFileContent.log.at(-1) ?? "";
  const modifiedMs = (each: string): number => fs.metadataOf(`${directory}/${each}`)?.modifiedAtMs ?? 0;
  return (
    !hasTornWrite &&
    copy.endMark.bootId === fs.bootId() &&
    copy.stateFileContent.log.every((each) => fs.exists(`${directory}/${each}`) || each < name) &&
    modifiedMs(name) <= modifiedMs(END_MARK_FILE)
  );
}

/**
 * Makes a recovered set of files the member's current state. The caller must hold the data directory's lock.
 *
 * The directory counts as a copy until its end mark is rewritten (origin.ts). That step comes last, so that the next
 * start repeats the recovery if a crash interrupts this function.
 */
export async function switchToRecoveredFiles(
  fs: FileSystem,
  files: ServerPaths,
  { stateFileContent, lastPosition, logEndOffset, firstKnownMissingIndex }: RecoverableFileSet,
  hardState: HardState,
): Promise<void> {
  const { directory } = files;
  const { clusterId } = stateFileContent.identity;
  await replaceFile(fs, files.stateFile, encodeStateFile({ ...stateFileContent, hardState }));
  for (const name of stateFileContent.log.slice(-1)) {
    const file = await fs.openAppend(`${directory}/${name}`);
    await truncateOpenFile(file, logEndOffset, "requested")
      .then(() => file.sync())
      .finally(() => file.close());
  }
  if (firstKnownMissingIndex < Infinity)
    await setAside(fs, files, await unreferencedFiles(fs, files, stateFileContent));
  const hint = await readCommitHint(fs, directory, clusterId);
  const outdated = [
    STATE_COPY_FILE,
    CLEAN_STOP_FILE,
    ...(hint !== null && isLessUpToDate(lastPosition, hint) ? [COMMIT_HINT_FILE] : []),
  ];
  for (const name of outdated) await removeFile(fs, `${directory}/${name}`, "noData");
  await writeCopyOfStateFileAtStartup(fs, directory, { ...stateFileContent, hardState });
  await fs.syncDirectory(directory);
  await (await EndMark.open(fs, directory, clusterId, lastPosition)).close();
}

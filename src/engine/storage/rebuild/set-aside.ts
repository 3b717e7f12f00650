/**
 * Keeps files that a member no longer uses, but that may hold the only copy of some data (rule P15). Each
 * `server_<i>/set-aside-<number>/` has the layout of a state directory, so `raftkv inspect` and `raftkv salvage` can
 * read it. The member also repairs damaged values from these files (spare-copies.ts).
 *
 * A member sets its current files aside in three steps:
 *   1. Create the directory. Copy the current state file into it, and save the new one there as `next-state`.
 *   2. Replace the state file.
 *   3. Move the files that the new state file does not list into the directory, and delete `next-state`.
 *
 * If the state file equals `next-state` at startup, step 3 was interrupted, and is repeated.
 */
import { basename } from "node:path";
import { makeDirectoryDurably, replaceFile } from "../fs/durable-files.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { moveFile, removeFile, type SafeRemovalReason } from "../fs/removal.ts";
import { COMMIT_HINT_FILE } from "../log/commit-files.ts";
import {
  END_MARK_FILE,
  serverPaths,
  nameOfSetAsideDirectory,
  parseSetAsideNumber,
  STATE_COPY_FILE,
  type ServerPaths,
} from "../server-files.ts";
import { encodeStateFile, type StateFileContent } from "../state-file.ts";

const REPLACEMENT_STATE_FILE = "next-state";
const GARBAGE_COLLECTED_MARKER_FILE = "collected";
const HISTORY_MARKER_FILE = "history";

/** Resolves to the directories of set-aside files, the oldest first. */
export async function listSetAsideDirectories(
  fs: FileSystem,
  files: ServerPaths,
): Promise<readonly ServerPaths[]> {
  const numbers = ((await fs.listDirectory(files.directory)) ?? []).flatMap(
    (name) => parseSetAsideNumber(name) ?? [],
  );
  return numbers.toSorted((a, b) => a - b).map((number) => pathsInSetAsideDirectory(files, number));
}

/**
 * Creates the set-aside directory, with copies of the current and the next state file. The caller then replaces the
 * state file, and calls `setAside`.
 */
export async function beginSetAside(
  fs: FileSystem,
  files: ServerPaths,
  next: StateFileContent,
): Promise<void> {
  const aside = await ensureSetAsideDirectory(fs, files);
  const contents: readonly (readonly [string, Uint8Array | null])[] = [
    [replacementStateFilePath(aside), encodeStateFile(next)],
    [aside.stateFile, await fs.readFile(files.stateFile)],
    [`${aside.directory}/${STATE_COPY_FILE}`, await fs.readFile(`${files.directory}/${STATE_COPY_FILE}`)],
    [`${aside.directory}/${COMMIT_HINT_FILE}`, await fs.readFile(`${files.directory}/${COMMIT_HINT_FILE}`)],
  ];
  for (const [path, bytes] of contents) {
    if (bytes === null) continue;
    await fs.writeFile(path, bytes);
    await fs.syncFile(path);
  }
  await fs.syncDirectory(aside.stateDir);
}

/**
 * Resolves to whether the member crashed after it wrote `state` to its state file, but before it had set all the old
 * files aside.
 */
export async function hasUnfinishedSetAside(
  fs: FileSystem,
  files: ServerPaths,
  state: StateFileContent,
): Promise<boolean> {
  const newest = (await listSetAsideDirectories(fs, files)).at(-1);
  const next = newest === undefined ? null : await fs.readFile(replacementStateFilePath(newest));
  return next !== null && Buffer.compare(next, encodeStateFile(state)) === 0;
}

/** Moves the named files to the directory that `beginSetAside` has prepared, or else to a new set-aside directory. */
export async function setAside(fs: FileSystem, files: ServerPaths, names: readonly string[]): Promise<void> {
  const aside = await ensureSetAsideDirectory(fs, files, names);
  await moveFilesDurably(fs, files, aside, names);
  await removeFile(fs, replacementStateFilePath(aside), "noData");
  await fs.syncDirectory(aside.stateDir);
}

/**
 * Sets aside the files of garbage-collected segments. Their live values were copied to other segments, but if a copy is
 * damaged, these files may hold the only intact one.
 *
 * A marker file records that the new set-aside directory holds nothing else. The directory is therefore redundant if
 * the current checkpoint is intact.
 */
export async function setAsideGarbageCollectedFiles(
  fs: FileSystem,
  files: ServerPaths,
  names: readonly string[],
): Promise<void> {
  const before = await listSetAsideDirectories(fs, files);
  await setAside(fs, files, names);
  const created = (await listSetAsideDirectories(fs, files))[before.length];
  if (created !== undefined)
    await fs.writeFile(`${created.directory}/${GARBAGE_COLLECTED_MARKER_FILE}`, new Uint8Array());
}

/** Returns whether a set-aside directory was created by `setAsideGarbageCollectedFiles`. */
export function hasOnlyGarbageCollectedFiles(fs: FileSystem, aside: ServerPaths): boolean {
  return fs.exists(`${aside.directory}/${GARBAGE_COLLECTED_MARKER_FILE}`);
}

/** Creates an empty set-aside directory for the files of a history (kept-history.ts). */
export async function createDirectoryForHistory(fs: FileSystem, files: ServerPaths): Promise<ServerPaths> {
  const aside = directoryAfter(files, await newestSetAsideDirectory(fs, files));
  await makeDirectoryDurably(fs, aside.directory);
  await fs.writeFile(`${aside.directory}/${HISTORY_MARKER_FILE}`, new Uint8Array());
  return aside;
}

/** Returns whether a set-aside directory is kept only for the history that a revision jump has compacted. */
export function holdsHistory(fs: FileSystem, aside: ServerPaths): boolean {
  return fs.exists(`${aside.directory}/${HISTORY_MARKER_FILE}`);
}

/**
 * Records that synced log entries were lost and that no member has them. The record is a copy of the end mark, the file
 * that shows how far the log was synced. It is saved in a set-aside directory. The `unusedSegmentFiles` are moved there
 * too, because they may have the last copies of the lost entries' values.
 */
export async function recordLostLogTail(
  fs: FileSystem,
  files: ServerPaths,
  unusedSegmentFiles: readonly string[],
): Promise<void> {
  const aside = await ensureSetAsideDirectory(fs, files, unusedSegmentFiles);
  const mark = (await fs.readFile(`${files.directory}/${END_MARK_FILE}`)) ?? new Uint8Array();
  await replaceFile(fs, `${aside.directory}/${END_MARK_FILE}`, mark);
  await moveFilesDurably(fs, files, aside, unusedSegmentFiles);
}

/** Returns whether a set-aside directory records that the log has lost synced entries. */
export function hasEvidenceOfLostLogTail(fs: FileSystem, aside: ServerPaths): boolean {
  return fs.exists(`${aside.directory}/${END_MARK_FILE}`);
}

/** Deletes one of the directories of `listSetAsideDirectories`. */
export async function deleteSetAsideDirectory(
  fs: FileSystem,
  aside: ServerPaths,
  evidence: SafeRemovalReason,
): Promise<void> {
  for (const name of (await fs.listDirectory(aside.directory)) ?? [])
    await removeFile(fs, `${aside.directory}/${name}`, evidence);
  for (const path of [aside.stateFile, replacementStateFilePath(aside)]) await removeFile(fs, path, evidence);
  for (const path of [aside.directory, aside.stateDir]) await fs.removeDirectory(path);
}

/**
 * Resolves to the directory in which to set aside the files `names`. Reuses the directory from `beginSetAside` if none
 * of these names is taken there. In all other cases it creates a new one.
 */
async function ensureSetAsideDirectory(
  fs: FileSystem,
  files: ServerPaths,
  names: readonly string[] = [],
): Promise<ServerPaths> {
  const newest = await newestSetAsideDirectory(fs, files);
  const isOpen =
    fs.exists(replacementStateFilePath(newest)) &&
    !names.some((name) => fs.exists(`${newest.directory}/${name}`));
  const aside = isOpen ? newest : directoryAfter(files, newest);
  await makeDirectoryDurably(fs, aside.directory);
  return aside;
}

/** Resolves to the directory number 0, which never exists, if there is none. */
async function newestSetAsideDirectory(fs: FileSystem, files: ServerPaths): Promise<ServerPaths> {
  return (await listSetAsideDirectories(fs, files)).at(-1) ?? pathsInSetAsideDirectory(files, 0);
}

function directoryAfter(files: ServerPaths, { stateDir }: ServerPaths): ServerPaths {
  return pathsInSetAsideDirectory(files, (parseSetAsideNumber(basename(stateDir)) ?? 0) + 1);
}

async function moveFilesDurably(
  fs: FileSystem,
  from: ServerPaths,
  to: ServerPaths,
  names: readonly string[],
): Promise<void> {
  for (const name of names.filter((each) => fs.exists(`${from.directory}/${each}`)))
    await moveFile(fs, `${from.directory}/${name}`, `${to.directory}/${name}`);
  await fs.syncDirectory(to.directory);
  await fs.syncDirectory(from.directory);
}

function pathsInSetAsideDirectory({ directory, serverId }: ServerPaths, number: number): ServerPaths {
  return serverPaths(`${directory}/${nameOfSetAsideDirectory(number)}`, serverId);
}

function replacementStateFilePath({ stateDir }: ServerPaths): string {
  return `${stateDir}/${REPLACEMENT_STATE_FILE}`;
}

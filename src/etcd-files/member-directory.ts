/**
 * Operators' scripts expect etcd's data in the directory "member", which they may check, delete, move or replace.
 * RaftKV's files lie outside that directory, so RaftKV keeps a placeholder in it. At startup, RaftKV moves its own
 * files to match what happened to the placeholder.
 *
 *   member/snap/db           the placeholder: text with a random id. It makes etcd exit instead of starting empty
 *   raftkv-id                the same id. This file is empty until the placeholder has been written
 *   raftkv-set-aside-<id>/   the data files whose placeholder was removed
 *
 * What startup may find, and what it does:
 * - raftkv-id has an id, but the placeholder is gone. Set the data files aside. Any files of etcd stay.
 * - The placeholder's id matches a set-aside directory. Set the current files aside, and restore that directory's
 *   files.
 * - The placeholder's id matches no files. Refuse to start: "member" was copied here without the data files.
 * - There is no id and no placeholder. Do nothing. This is normal before the first start, and in a directory
 *   that release 0.1 created.
 *
 * Example: with id 42, after "mv member old" the next start moves the data to raftkv-set-aside-42/.
 *
 * raftkv-id is the last file to be set aside and the first to be restored, so the next start can finish an interrupted
 * move.
 */
import { dirname } from "node:path";
import { makeDirectoryDurably, replaceFile } from "../engine/storage/fs/durable-files.ts";
import type { FileSystem, FileLock } from "../engine/storage/fs/file-system.ts";
import { unusableFileError } from "../engine/storage/refusal.ts";
import { serverPaths, listServerIdsOnDisk } from "../engine/storage/server-files.ts";
import { takeLock } from "../engine/storage/server-storage.ts";
import { readIdentities } from "../engine/storage/state-file.ts";
import { removeFile, renameOver } from "../engine/storage/fs/removal.ts";

export const ETCD_MEMBER_DIRECTORY = "member";

const PLACEHOLDER_PATH = `${ETCD_MEMBER_DIRECTORY}/snap/db`;
const FILE_WITH_EXPECTED_PLACEHOLDER_ID = "raftkv-id";
const SET_ASIDE_PREFIX = "raftkv-set-aside-";
const DATA_FILE_PATTERN = /^(?:server_[0-9]+(?:\.json|\.json\.tmp|\.forced)?|users_[0-9]+\.jsonl|secret)$/;

const PLACEHOLDER_TEXT = `This is no database and no backup. RaftKV has its data beside "${ETCD_MEMBER_DIRECTORY}", and this file keeps etcd from
starting here with an empty store. For a backup, or to go back to etcd, use "etcdctl snapshot save".
If "${ETCD_MEMBER_DIRECTORY}" is deleted or replaced, the next start sets the data aside.
id: `;
/**
 * The size limit of the placeholder file that RaftKV writes at the path of etcd's database. Every real etcd database is
 * larger.
 */
const MAX_PLACEHOLDER_DB_BYTES = 1024;

/**
 * Where `moveDataFilesToMatchPlaceholder` has set files aside, and from where it has restored files. A field is null if
 * that step did not happen.
 */
export interface LocationsOfMovedDataFiles {
  readonly directoryOfSetAsideFiles: string | null;
  readonly originOfRestoredFiles: string | null;
}

/**
 * Resolves to whether the subdirectory "member" holds real etcd data. A placeholder and empty directories do not count.
 * Nor does the plain file "member" that a conversion leaves (conversion-files.ts).
 */
export async function hasEtcdFiles(fs: FileSystem, directory: string): Promise<boolean> {
  if (!(await hasMemberDirectory(fs, directory)) || (await readPlaceholderId(fs, directory))) return false;
  const [snap, wal] = await Promise.all(
    ["snap", "wal"].map((name) => fs.listDirectory(`${directory}/${ETCD_MEMBER_DIRECTORY}/${name}`)),
  );
  return [...(snap ?? []), ...(wal ?? [])].some((name) => name !== "db.tmp");
}

/** Records that `writePlaceholderDb` should later write a placeholder here. The record is an empty file "raftkv-id". */
export async function markPlaceholderDbNeeded(fs: FileSystem, directory: string): Promise<void> {
  const path = `${directory}/${FILE_WITH_EXPECTED_PLACEHOLDER_ID}`;
  if (!fs.exists(path)) await replaceFile(fs, path, new Uint8Array());
}

/**
 * Writes a placeholder with `newId` at member/snap/db, the path of etcd's database. Does nothing if the file
 * "raftkv-id" already holds a placeholder's id. The caller must hold the server's lock.
 *
 * A data directory with neither "raftkv-id" nor "member", as release 0.1 created it, gets no placeholder.
 */
export async function writePlaceholderDb(fs: FileSystem, directory: string, newId: string): Promise<void> {
  const names = (await fs.listDirectory(directory)) ?? [];
  if (!names.includes(FILE_WITH_EXPECTED_PLACEHOLDER_ID) && !names.includes(ETCD_MEMBER_DIRECTORY)) return;
  if (await hasEtcdFiles(fs, directory)) return;
  const [own, idInPlaceholder] = [
    await readExpectedPlaceholderId(fs, directory),
    await readPlaceholderId(fs, directory),
  ];
  // An id in "raftkv-id" shows that the placeholder was written before. Never write it again: if it is missing now, the
  // operator removed it to reset this member, and the next start must set the data files aside.
  if (own !== null) return;
  if (!idInPlaceholder) {
    if (!(await hasMemberDirectory(fs, directory)))
      await removeFile(fs, `${directory}/${ETCD_MEMBER_DIRECTORY}`, "noData");
    await makeDirectoryDurably(fs, dirname(`${directory}/${PLACEHOLDER_PATH}`));
    await replaceFile(fs, `${directory}/${PLACEHOLDER_PATH}`, Buffer.from(`${PLACEHOLDER_TEXT}${newId}\n`));
  }
  await replaceFile(
    fs,
    `${directory}/${FILE_WITH_EXPECTED_PLACEHOLDER_ID}`,
    Buffer.from(`${idInPlaceholder || newId}\n`),
  );
}

/**
 * Moves RaftKV's data files to match what the operator did to the placeholder for etcd's database (member/snap/db):
 *
 * - The placeholder was removed. Sets the data files aside, or rejects if `needsData` is true.
 * - An earlier placeholder was put back. Restores the files that belong to it.
 *
 * A set-aside directory is named after the id in "raftkv-id", or after `newId` if there is none. Rejects with
 * RaftKvError "failedPrecondition" for an unknown placeholder or a running server, and with "io" or "diskFull".
 */
export async function moveDataFilesToMatchPlaceholder(
  fs: FileSystem,
  directory: string,
  newId: string,
  needsData = false,
): Promise<LocationsOfMovedDataFiles> {
  const [own, idInPlaceholder] = [
    await readExpectedPlaceholderId(fs, directory),
    await readPlaceholderId(fs, directory),
  ];
  const former = `${directory}/${SET_ASIDE_PREFIX}${idInPlaceholder}`;
  const formerNames = idInPlaceholder ? await fs.listDirectory(former) : null;
  if (formerNames !== null) {
    if (own !== idInPlaceholder) await throwIfRestoreRollsMemberBack(fs, directory, former);
    const setAside = own === idInPlaceholder ? null : await setFilesAside(fs, directory, own ?? newId);
    const idFirst = formerNames.toSorted(
      (a, b) =>
        Number(b === FILE_WITH_EXPECTED_PLACEHOLDER_ID) - Number(a === FILE_WITH_EXPECTED_PLACEHOLDER_ID),
    );
    await moveFilesDurably(fs, idFirst, former, directory);
    await fs.removeDirectory(former);
    await fs.syncDirectory(directory);
    return { directoryOfSetAsideFiles: setAside, originOfRestoredFiles: former };
  }
  if (idInPlaceholder === null && own !== null && needsData && !(await hasEtcdFiles(fs, directory))) {
    const how = `To go on with the data that is here, delete "${ETCD_MEMBER_DIRECTORY}" and "${FILE_WITH_EXPECTED_PLACEHOLDER_ID}"`;
    throw unusableFileError(
      `${directory}/${PLACEHOLDER_PATH}`,
      `it is missing, so the data would be set aside. ${how}`,
    );
  }
  if (idInPlaceholder === null)
    return {
      directoryOfSetAsideFiles: own === null ? null : await setFilesAside(fs, directory, own),
      originOfRestoredFiles: null,
    };
  const isOfOtherFiles =
    own === null
      ? idInPlaceholder !== "" && (await listServerIdsOnDisk(fs, directory)).length === 0
      : own !== idInPlaceholder;
  if (!isOfOtherFiles) return { directoryOfSetAsideFiles: null, originOfRestoredFiles: null };
  const why = "it is damaged, or stands for files of RaftKV that are not here, and has no data itself";
  const how = `Copy the whole data directory, or use a snapshot. To go on with what is here, delete "${ETCD_MEMBER_DIRECTORY}" and "${FILE_WITH_EXPECTED_PLACEHOLDER_ID}"`;
  throw unusableFileError(`${directory}/${PLACEHOLDER_PATH}`, `${why}. ${how}`);
}

/**
 * Throws if the set-aside files in `former` and the current files in `directory` belong to the same member of the same
 * cluster. Restoring the older files would lose that member's later writes and votes.
 */
async function throwIfRestoreRollsMemberBack(
  fs: FileSystem,
  directory: string,
  former: string,
): Promise<void> {
  const [present, older] = [await readIdentities(fs, directory), await readIdentities(fs, former)];
  const isSame = older.some(({ clusterId, serverId }) =>
    present.some((each) => each.clusterId === clusterId && each.serverId === serverId),
  );
  if (!isSame) return;
  const why =
    "it stands for older files of the member that has run here since, and writes could be lost with them";
  const how = `To go on with the present files, delete "${ETCD_MEMBER_DIRECTORY}" and "${FILE_WITH_EXPECTED_PLACEHOLDER_ID}"`;
  throw unusableFileError(`${directory}/${PLACEHOLDER_PATH}`, `${why}. ${how}`);
}

/** Moves the data files into a set-aside directory, and resolves to its path, or to null if there are no files. */
async function setFilesAside(fs: FileSystem, directory: string, id: string): Promise<string | null> {
  const present = (await fs.listDirectory(directory)) ?? [];
  const names = [
    ...present.filter((name) => DATA_FILE_PATTERN.test(name)),
    ...present.filter((name) => name === FILE_WITH_EXPECTED_PLACEHOLDER_ID),
  ];
  if (names.length === 0) return null;
  const aside = `${directory}/${SET_ASIDE_PREFIX}${id}`;
  const locks: FileLock[] = [];
  try {
    for (const serverId of await listServerIdsOnDisk(fs, directory)) {
      const files = serverPaths(directory, serverId);
      if ((await fs.listDirectory(files.directory)) !== null) locks.push(await takeLock(fs, files, serverId));
    }
    await makeDirectoryDurably(fs, aside);
    await moveFilesDurably(fs, names, directory, aside);
  } finally {
    await Promise.all(locks.map((lock) => lock.release()));
  }
  return aside;
}

async function moveFilesDurably(
  fs: FileSystem,
  names: readonly string[],
  from: string,
  to: string,
): Promise<void> {
  for (const name of names) {
    await renameOver(fs, `${from}/${name}`, `${to}/${name}`, "requested");
    // Sync the target first. If the source were synced first, a crash could lose the file from both directories.
    await fs.syncDirectory(to);
    await fs.syncDirectory(from);
  }
}

async function hasMemberDirectory(fs: FileSystem, directory: string): Promise<boolean> {
  if (!((await fs.listDirectory(directory)) ?? []).includes(ETCD_MEMBER_DIRECTORY)) return false;
  return (await fs.readFile(`${directory}/${ETCD_MEMBER_DIRECTORY}`).catch(() => null)) === null;
}

/**
 * Resolves to the id that the placeholder should contain. Reads it from the file "raftkv-id", and resolves to null if
 * that file is missing or empty.
 */
export async function readExpectedPlaceholderId(fs: FileSystem, directory: string): Promise<string | null> {
  const bytes = await fs.readFile(`${directory}/${FILE_WITH_EXPECTED_PLACEHOLDER_ID}`);
  return (
    Buffer.from(bytes ?? [])
      .toString("latin1")
      .replaceAll(/\W/g, "") || null
  );
}

/**
 * Reads the placeholder (member/snap/db), and resolves to the random id that links it to a set of data files. Resolves
 * to null if the file is missing or too large to be a placeholder, and to "" if it has no id.
 */
async function readPlaceholderId(fs: FileSystem, directory: string): Promise<string | null> {
  const file = (await hasMemberDirectory(fs, directory))
    ? await fs.openRead(`${directory}/${PLACEHOLDER_PATH}`)
    : null;
  if (file === null) return null;
  const bytes = await file.read(0, MAX_PLACEHOLDER_DB_BYTES).finally(() => file.close());
  if (file.size > MAX_PLACEHOLDER_DB_BYTES) return null;
  return /^id: (\w+)\n/m.exec(Buffer.from(bytes).toString("latin1"))?.[1] ?? "";
}

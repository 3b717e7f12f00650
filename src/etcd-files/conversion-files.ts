/**
 * Replaces etcd's files in a data directory with RaftKV's. Each step is durable before the next one begins:
 *
 *   1. Write the marker file "converting".
 *   2. Create RaftKV's files.
 *   3. Rename etcd's directory "member/" to "member.before-raftkv/".
 *   4. Rename the marker to "member", so that a plain file takes the directory's place.
 *
 * The server starts only after step 4. If etcd is started here by mistake, the plain file makes it exit instead of
 * serving an empty store. The running server later replaces the file with a placeholder database (member-directory.ts).
 *
 * Recovery at startup, by what the directory contains ("member/" counts only if it has real etcd data):
 *   the marker and "member/"                  erase RaftKV's unused files and start over: etcd may have new writes
 *   the marker without "member/"              finish step 4
 *   RaftKV's files and "member/", no marker   refuse: each may have writes that the other lacks
 */
import { RaftKvError } from "../base/errors.ts";
import type { FileSystem } from "../engine/storage/fs/file-system.ts";
import { listServerIdsOnDisk } from "../engine/storage/server-files.ts";
import { eraseServer } from "../engine/storage/server-storage.ts";
import { usersPath } from "../engine/storage/users-file.ts";
import type { EtcdDirectory } from "./data-directory.ts";
import { ETCD_MEMBER_DIRECTORY, hasEtcdFiles } from "./member-directory.ts";
import { removeFile, moveFile, renameOver } from "../engine/storage/fs/removal.ts";

const CONVERSION_MARKER_FILE = "converting";
const SET_ASIDE_DIRECTORY = `${ETCD_MEMBER_DIRECTORY}.before-raftkv`;
const CONVERSION_MARKER_FILE_TEXT = `RaftKV has converted this directory. This file keeps etcd from starting here with an empty store.
To go back to etcd, use "etcdctl snapshot save" and "etcdutl snapshot restore".
${SET_ASIDE_DIRECTORY} has etcd's files as they were before the conversion, without any later write.
`;

/**
 * Resolves to whether the directory has etcd files that must be converted. Also finishes an interrupted conversion that
 * lacks only its last step. Rejects with RaftKvError.
 */
export async function needsConversion(fs: FileSystem, directory: string): Promise<boolean> {
  const isMarked = fs.exists(`${directory}/${CONVERSION_MARKER_FILE}`);
  if (!(await hasEtcdFiles(fs, directory))) {
    // The previous process may have crashed after it renamed etcd's directory, but before it synced. Make that rename
    // durable before the marker file takes the directory's name.
    if (isMarked) await fs.syncDirectory(directory).then(() => lockEtcdOut(fs, directory));
    return false;
  }
  if (isMarked || (await listServerIdsOnDisk(fs, directory)).length === 0) return true;
  const how = `To go on with RaftKV, move "${ETCD_MEMBER_DIRECTORY}" away. To convert etcd's files, move "server_*" and "users_*" away at all members`;
  throw new RaftKvError(
    "failedPrecondition",
    `${directory} has files of etcd and of RaftKV, and each may have writes that the other lacks. ${how}`,
  );
}

/**
 * Calls `create` to write RaftKV's files, then sets etcd's files aside and resolves to their new path. After a failure,
 * either etcd's files are still in place or RaftKV's files are complete.
 */
export async function replaceEtcdFiles(
  fs: FileSystem,
  etcd: Pick<EtcdDirectory, "path" | "requireUnchanged">,
  create: () => Promise<void>,
): Promise<string> {
  const { path } = etcd;
  // The code below erases any RaftKV files as leftovers of an interrupted conversion. Check again that this is safe:
  // another process may have finished the conversion and started a server meanwhile.
  if (!(await needsConversion(fs, path)))
    throw new RaftKvError("failedPrecondition", `${path} is converted already`);
  const names = (await fs.listDirectory(path)) ?? [];
  let aside = SET_ASIDE_DIRECTORY;
  for (let number = 2; names.includes(aside); number++) aside = `${SET_ASIDE_DIRECTORY}-${number}`;
  try {
    await eraseRaftkvFiles(fs, path);
    await fs.writeFile(`${path}/${CONVERSION_MARKER_FILE}`, Buffer.from(CONVERSION_MARKER_FILE_TEXT));
    await fs.syncFile(`${path}/${CONVERSION_MARKER_FILE}`);
    await fs.syncDirectory(path);
    await create();
    await etcd.requireUnchanged();
    await moveFile(fs, `${path}/${ETCD_MEMBER_DIRECTORY}`, `${path}/${aside}`);
  } catch (error) {
    await rollBackConversion(fs, path).catch(() => {});
    throw error;
  }
  await fs.syncDirectory(path);
  await lockEtcdOut(fs, path);
  return `${path}/${aside}`;
}

/** Deletes the output of a failed conversion, so that etcd has the disk space to run again. */
async function rollBackConversion(fs: FileSystem, directory: string): Promise<void> {
  if (!(await hasEtcdFiles(fs, directory))) return;
  await eraseRaftkvFiles(fs, directory);
  await removeFile(fs, `${directory}/${CONVERSION_MARKER_FILE}`, "noData");
  await fs.syncDirectory(directory);
}

async function eraseRaftkvFiles(fs: FileSystem, directory: string): Promise<void> {
  for (const id of await listServerIdsOnDisk(fs, directory)) {
    await eraseServer(fs, directory, id);
    await removeFile(fs, usersPath(directory, id), "neverUsed");
  }
}

async function lockEtcdOut(fs: FileSystem, directory: string): Promise<void> {
  await renameOver(
    fs,
    `${directory}/${CONVERSION_MARKER_FILE}`,
    `${directory}/${ETCD_MEMBER_DIRECTORY}`,
    "noData",
  );
  await fs.syncDirectory(directory);
}

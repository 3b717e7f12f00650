/**
 * Puts the files of a server in the place of etcd's. Each step is durable before the next one begins:
 *
 *   1. Write the mark "converting".
 *   2. Create the files of the server.
 *   3. Rename "member" to "member.before-raftkv".
 *   4. Rename the mark to "member". Only then does the server start.
 *
 * etcd ends when "member" is a plain file. Without that file, an etcd that is started here by mistake would serve an empty store.
 * The running server replaces the file by its stand-in (member-directory.ts).
 *
 * What a start finds, where "member" is etcd's directory:
 *   the mark and "member"             the server has never run, and etcd may have: erase the server, and begin again
 *   the mark without "member"         make step 4
 *   a server and "member", no mark    refuse: each may have writes that the other lacks
 */
import { RaftKvError } from "../base/errors.ts";
import type { FileSystem } from "../engine/storage/fs/file-system.ts";
import { listServers } from "../engine/storage/server-files.ts";
import { eraseServer } from "../engine/storage/server-storage.ts";
import { usersPath } from "../engine/storage/users-file.ts";
import type { EtcdDirectory } from "./data-directory.ts";
import { ETCD_FILES, hasEtcdFiles } from "./member-directory.ts";
import { removeFile, moveFile, renameOver } from "../engine/storage/fs/removal.ts";

const MARK = "converting";
const SET_ASIDE = `${ETCD_FILES}.before-raftkv`;
const MARK_TEXT = `RaftKV has converted this directory. This file keeps etcd from starting here with an empty store.
To go back to etcd, use "etcdctl snapshot save" and "etcdutl snapshot restore".
${SET_ASIDE} has etcd's files as they were before the conversion, without any later write.
`;

/**
 * Finishes an interrupted conversion, if only its last step is missing. Resolves to whether the directory is to be converted.
 * Rejects with RaftKvError.
 */
export async function needsConversion(fs: FileSystem, directory: string): Promise<boolean> {
  const isMarked = fs.exists(`${directory}/${MARK}`);
  if (!(await hasEtcdFiles(fs, directory))) {
    // The process before may have ended between a change of names and its sync.
    if (isMarked) await fs.syncDirectory(directory).then(() => lockEtcdOut(fs, directory));
    return false;
  }
  if (isMarked || (await listServers(fs, directory)).length === 0) return true;
  const how = `To go on with RaftKV, move "${ETCD_FILES}" away. To convert etcd's files, move "server_*" and "users_*" away at all members`;
  throw new RaftKvError(
    "failedPrecondition",
    `${directory} has files of etcd and of RaftKV, and each may have writes that the other lacks. ${how}`,
  );
}

/** `create` makes step 2. Resolves to where etcd's files are then. After a rejection, they are in use or the server is complete. */
export async function replaceEtcdFiles(
  fs: FileSystem,
  etcd: Pick<EtcdDirectory, "path" | "requireUnchanged">,
  create: () => Promise<void>,
): Promise<string> {
  const { path } = etcd;
  // Never erases a server that another process has converted and started meanwhile.
  if (!(await needsConversion(fs, path)))
    throw new RaftKvError("failedPrecondition", `${path} is converted already`);
  const names = (await fs.listDirectory(path)) ?? [];
  let aside = SET_ASIDE;
  for (let number = 2; names.includes(aside); number++) aside = `${SET_ASIDE}-${number}`;
  try {
    await eraseServers(fs, path);
    await fs.writeFile(`${path}/${MARK}`, Buffer.from(MARK_TEXT));
    await fs.syncFile(`${path}/${MARK}`);
    await fs.syncDirectory(path);
    await create();
    await etcd.requireUnchanged();
    await moveFile(fs, `${path}/${ETCD_FILES}`, `${path}/${aside}`);
  } catch (error) {
    await undo(fs, path).catch(() => {});
    throw error;
  }
  await fs.syncDirectory(path);
  await lockEtcdOut(fs, path);
  return `${path}/${aside}`;
}

/** Frees the disk space, which etcd needs. */
async function undo(fs: FileSystem, directory: string): Promise<void> {
  if (!(await hasEtcdFiles(fs, directory))) return;
  await eraseServers(fs, directory);
  await removeFile(fs, `${directory}/${MARK}`, "noData");
  await fs.syncDirectory(directory);
}

async function eraseServers(fs: FileSystem, directory: string): Promise<void> {
  for (const id of await listServers(fs, directory)) {
    await eraseServer(fs, directory, id);
    await removeFile(fs, usersPath(directory, id), "neverUsed");
  }
}

async function lockEtcdOut(fs: FileSystem, directory: string): Promise<void> {
  await renameOver(fs, `${directory}/${MARK}`, `${directory}/${ETCD_FILES}`, "noData");
  await fs.syncDirectory(directory);
}

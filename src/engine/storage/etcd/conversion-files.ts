/**
 * Puts the files of a server in the place of etcd's. Each step is durable before the next one begins:
 *
 *   1. Write the mark "converting".
 *   2. Create the files of the server.
 *   3. Rename "member" to "member.before-raftkv".
 *   4. Remove the mark. Only then does the server start.
 *
 * What a start finds:
 *   the mark and "member"             the server has never run, and etcd may have: erase the server, and begin again
 *   the mark without "member"         make step 4
 *   a server and "member", no mark    refuse: each may have writes that the other lacks
 */
import { RaftKvError } from "../../../base/errors.ts";
import type { FileSystem } from "../file-system.ts";
import { listServers } from "../inspection.ts";
import { eraseServer } from "../server-store.ts";
import { usersPath } from "../users-file.ts";
import { ETCD_FILES, hasEtcdFiles, type EtcdDirectory } from "./data-directory.ts";

const MARK = "converting";
const SET_ASIDE = `${ETCD_FILES}.before-raftkv`;

/**
 * Finishes an interrupted conversion, if only its last step is missing. Resolves to whether the directory is to be converted.
 * Rejects with RaftKvError.
 */
export async function needsConversion(fs: FileSystem, directory: string): Promise<boolean> {
  const isMarked = fs.exists(`${directory}/${MARK}`);
  if (!(await hasEtcdFiles(fs, directory))) {
    // The process before may have ended between a change of names and its sync.
    if (isMarked) await fs.syncDirectory(directory).then(() => removeMark(fs, directory));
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
    await fs.writeFile(`${path}/${MARK}`, Buffer.alloc(0));
    await fs.syncDirectory(path);
    await create();
    await etcd.requireUnchanged();
    await fs.rename(`${path}/${ETCD_FILES}`, `${path}/${aside}`);
  } catch (error) {
    await undo(fs, path).catch(() => {});
    throw error;
  }
  await fs.syncDirectory(path);
  await removeMark(fs, path);
  return `${path}/${aside}`;
}

/** Frees the disk space, which etcd needs. */
async function undo(fs: FileSystem, directory: string): Promise<void> {
  if (!(await hasEtcdFiles(fs, directory))) return;
  await eraseServers(fs, directory);
  await removeMark(fs, directory);
}

async function eraseServers(fs: FileSystem, directory: string): Promise<void> {
  for (const id of await listServers(fs, directory)) {
    await eraseServer(fs, directory, id);
    await fs.removeFile(usersPath(directory, id));
  }
}

async function removeMark(fs: FileSystem, directory: string): Promise<void> {
  await fs.removeFile(`${directory}/${MARK}`);
  await fs.syncDirectory(directory);
}

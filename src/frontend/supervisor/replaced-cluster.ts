/**
 * The NewCluster RPC saves the old cluster's files in `<state directory>/cluster.replaced-<time>`, and StartRaft
 * in a similar directory (recent-clusters.ts). That is a complete state directory, from which a frontend can start
 * the old cluster again:
 *
 *   cluster.json, secret, users_<i>.jsonl         copied, because the new cluster uses these files too
 *   server_<i>.json, server_<i>/, server_<i>.log  moved, which takes no time and no disk space
 *
 * The files are collected in `<state directory>/cluster.leaving`, which gets its final name when it is complete. So a
 * crash or an error neither splits a cluster, nor leaves a directory that only looks like one.
 */
import { basename } from "node:path";
import { clusterSecretPath } from "../../auth/cluster-secret.ts";
import type { FileSystem } from "../../engine/storage/fs/file-system.ts";
import { serverPaths } from "../../engine/storage/server-files.ts";
import { usersPath } from "../../engine/storage/users-file.ts";
import { clusterRecordPath, isClusterStarting } from "./cluster-record.ts";
import { serverLogPath } from "./launcher.ts";
import type { LocalServers } from "./local-servers.ts";
import {
  eraseServers,
  moveServerFilesAside,
  serversWithFiles,
  timestampedSetAsidePath,
} from "./stopped-servers.ts";
import { moveFile, removeFile } from "../../engine/storage/fs/removal.ts";

/** The files that `prepareDirectoryForOldCluster` copies. */
const COPIED_FILE_PATTERN = /^(?:cluster\.json|secret|users_\d+\.jsonl)$/;

export function replacedClusterPath(stateDirectory: string, now: Date): string {
  return timestampedSetAsidePath(`${stateDirectory}/cluster`, now);
}

function leavingClusterPath(stateDirectory: string): string {
  return `${stateDirectory}/cluster.leaving`;
}

/**
 * Creates the directory for the old cluster's files, and copies cluster.json, the secret and the users files into it.
 * The caller must stop all servers first. Resolves to false, and does nothing, if no server has data.
 */
export async function prepareDirectoryForOldCluster(
  fs: FileSystem,
  stateDirectory: string,
): Promise<boolean> {
  const ids = await serversWithFiles(fs, stateDirectory);
  const files = ids.map((id) => serverPaths(stateDirectory, id));
  if (!files.some(({ stateFile, directory }) => fs.exists(stateFile) || fs.exists(directory))) return false;
  const leaving = leavingClusterPath(stateDirectory);
  await fs.makeDirectory(leaving);
  const users = ids.map((id) => usersPath(stateDirectory, id));
  for (const path of [clusterRecordPath(stateDirectory), clusterSecretPath(stateDirectory), ...users]) {
    const bytes = await fs.readFile(path);
    if (bytes === null) continue;
    const copy = `${leaving}/${basename(path)}`;
    await fs.writeFile(copy, bytes);
    await fs.syncFile(copy);
  }
  await fs.syncDirectory(leaving);
  await fs.syncDirectory(stateDirectory);
  return true;
}

/**
 * Moves every server's files into the prepared directory, and renames it to `aside`. Rejects with the errors of
 * `moveServerFilesAside`.
 */
export async function setOldClusterAside(
  { fs, stateDirectory, logger }: LocalServers,
  aside: string,
): Promise<void> {
  const leaving = leavingClusterPath(stateDirectory);
  for (const id of await serversWithFiles(fs, stateDirectory)) {
    await moveServerFilesAside(fs, stateDirectory, id, leaving);
    const log = serverLogPath(stateDirectory, id);
    if (fs.exists(log)) await moveFile(fs, log, serverLogPath(leaving, id));
  }
  await moveFile(fs, leaving, aside);
  await fs.syncDirectory(stateDirectory);
  logger.warn("the previous cluster is set aside", { oldFiles: aside });
}

/** Completes the directory of an interrupted call, or deletes it if that call has left the old cluster in place. */
export async function settleLeavingCluster(local: LocalServers): Promise<void> {
  const { fs, stateDirectory } = local;
  const leaving = leavingClusterPath(stateDirectory);
  if (!fs.exists(leaving)) return;
  const aside = replacedClusterPath(stateDirectory, new Date());
  if (await isClusterStarting(fs, stateDirectory)) return setOldClusterAside(local, aside);
  // An operator may have created a cluster since the interruption.
  if ((await serversWithFiles(fs, leaving)).length > 0) return moveFile(fs, leaving, aside);
  await deleteOldCluster(fs, leaving);
}

/** Deletes the directory of an old cluster, except for files that an operator has put there. */
export async function deleteOldCluster(fs: FileSystem, path: string): Promise<void> {
  await eraseServers(fs, path);
  for (const name of (await fs.listDirectory(path)) ?? [])
    if (COPIED_FILE_PATTERN.test(name)) await removeFile(fs, `${path}/${name}`, "requested");
  await fs.removeDirectory(path);
}

/**
 * The NewCluster RPC saves the old cluster's files in `<state directory>/cluster.replaced-<time>`, and StartRaft
 * in a similar directory (recent-clusters.ts). That is a complete state directory, from which a frontend can start
 * the old cluster again:
 *
 *   cluster.json, secret, users_<i>.jsonl         copied, because the new cluster uses these files too
 *   server_<i>.json, server_<i>/, server_<i>.log  moved, which takes no time and no disk space
 *
 * A crash during the move leaves the frontend without a cluster. The next call creates another
 * such directory, and moves the remaining files there.
 */
import { basename } from "node:path";
import { clusterSecretPath } from "../../auth/cluster-secret.ts";
import type { FileSystem } from "../../engine/storage/fs/file-system.ts";
import { serverPaths } from "../../engine/storage/server-files.ts";
import { usersPath } from "../../engine/storage/users-file.ts";
import { clusterRecordPath } from "./cluster-record.ts";
import { serverLogPath } from "./launcher.ts";
import { moveServerFilesAside, serversWithFiles } from "./stopped-servers.ts";
import { moveFile } from "../../engine/storage/fs/removal.ts";

/**
 * Creates the directory `aside` for the old cluster's files, and copies cluster.json, the secret and the users files into it.
 * The caller must stop all servers first. Resolves to the new directory's path, or to null if no server has data.
 */
export async function prepareDirectoryForOldCluster(
  fs: FileSystem,
  stateDirectory: string,
  aside: string,
): Promise<string | null> {
  const ids = await serversWithFiles(fs, stateDirectory);
  const files = ids.map((id) => serverPaths(stateDirectory, id));
  if (!files.some(({ stateFile, directory }) => fs.exists(stateFile) || fs.exists(directory))) return null;
  await fs.makeDirectory(aside);
  const users = ids.map((id) => usersPath(stateDirectory, id));
  for (const path of [clusterRecordPath(stateDirectory), clusterSecretPath(stateDirectory), ...users]) {
    const bytes = await fs.readFile(path);
    if (bytes === null) continue;
    const copy = `${aside}/${basename(path)}`;
    await fs.writeFile(copy, bytes);
    await fs.syncFile(copy);
  }
  await fs.syncDirectory(aside);
  await fs.syncDirectory(stateDirectory);
  return aside;
}

/** Moves every server's files into the directory `aside`. Rejects with the errors of `moveServerFilesAside`. */
export async function moveAllServerFiles(
  fs: FileSystem,
  stateDirectory: string,
  aside: string,
): Promise<void> {
  for (const id of await serversWithFiles(fs, stateDirectory)) {
    await moveServerFilesAside(fs, stateDirectory, id, aside);
    const log = serverLogPath(stateDirectory, id);
    if (fs.exists(log)) await moveFile(fs, log, serverLogPath(aside, id));
  }
}

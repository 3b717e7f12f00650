/**
 * The StartRaft RPC keeps the last few clusters that it has replaced, in `<state directory>/cluster.recent-<time>`. Each
 * is a complete state directory (replaced-cluster.ts).
 *
 * - A cluster that has never had a key is erased instead, so that empty clusters cannot push out one with data.
 * - Only directories of this name are deleted. NewCluster uses another name, and an operator can rename a directory.
 */
import { nullIfRaftKvError } from "../../base/errors.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import type { FileSystem } from "../../engine/storage/fs/file-system.ts";
import { moveFile } from "../../engine/storage/fs/removal.ts";
import { applyWholeLog, readStoppedServerFiles } from "../../engine/storage/recovery/stopped-server.ts";
import { serverPaths } from "../../engine/storage/server-files.ts";
import { isUnknownInServerDirectory } from "../../engine/storage/server-storage.ts";
import { closeSegments } from "../../engine/storage/snapshot/checkpoint-loading.ts";
import { decodeStateFile } from "../../engine/storage/state-file.ts";
import { isClusterStarting } from "./cluster-record.ts";
import { frontendLockPath } from "./frontend-lock.ts";
import { deleteOldCluster } from "./replaced-cluster.ts";
import { serversWithFiles } from "./stopped-servers.ts";

const RECENT_CLUSTERS_TO_KEEP = 3;
const RECENT_CLUSTER_PATTERN = /^cluster\.recent-\d{4}-\d\d-\d\dT[\d.-]+Z$/;

export function recentClusterPath(stateDirectory: string, now: Date): string {
  return `${stateDirectory}/cluster.recent-${now.toISOString().replaceAll(":", "-")}`;
}

/** Resolves to false only if the files of all stopped servers prove that they have never had a key. */
export async function mayHaveHadKeys(fs: FileSystem, stateDirectory: string): Promise<boolean> {
  for (const id of await serversWithFiles(fs, stateDirectory))
    if ((await hasHadKeys(fs, stateDirectory, id).catch(nullIfRaftKvError)) !== false) return true;
  return false;
}

async function hasHadKeys(fs: FileSystem, stateDirectory: string, id: MemberId): Promise<boolean> {
  const { stateFile, directory } = serverPaths(stateDirectory, id);
  const state = await fs.readFile(stateFile);
  // The state file is created last, so only a cluster that has started can have lost it.
  if (state === null) return fs.exists(directory) && !(await isClusterStarting(fs, stateDirectory));
  // Segments hold keys. Loading them could take longer than StartRaft may.
  if (decodeStateFile(stateFile, state).segments?.length) return true;
  const server = await readStoppedServerFiles(fs, stateDirectory, id);
  try {
    if (server.lostLogTailMessage !== null) return true;
    const { store } = (await applyWholeLog(fs, server)).state;
    return store.revision > 1 || store.keyCount > 0;
  } finally {
    await closeSegments(server.segments);
  }
}

/** Moves an operator's own files back from the servers' directories, because StartRaft takes only the cluster's. */
export async function putUnknownFilesBack(
  fs: FileSystem,
  stateDirectory: string,
  aside: string,
): Promise<void> {
  for (const id of await serversWithFiles(fs, aside)) {
    const from = serverPaths(aside, id).directory;
    const to = serverPaths(stateDirectory, id).directory;
    for (const name of ((await fs.listDirectory(from)) ?? []).filter(isUnknownInServerDirectory)) {
      await fs.makeDirectory(to);
      await moveFile(fs, `${from}/${name}`, `${to}/${name}`);
    }
  }
}

/**
 * Deletes the oldest clusters beyond RECENT_CLUSTERS_TO_KEEP, and resolves to their paths. `newest` stays even if the
 * clock has gone back. So does a directory in which an operator has run a frontend.
 */
export async function deleteOldestRecentClusters(
  fs: FileSystem,
  stateDirectory: string,
  newest: string,
): Promise<readonly string[]> {
  const unwanted = ((await fs.listDirectory(stateDirectory)) ?? [])
    .filter((name) => RECENT_CLUSTER_PATTERN.test(name))
    .map((name) => `${stateDirectory}/${name}`)
    .filter((path) => path !== newest && !fs.exists(frontendLockPath(path)))
    .slice(0, 1 - RECENT_CLUSTERS_TO_KEEP);
  for (const path of unwanted) await deleteOldCluster(fs, path);
  return unwanted;
}

/**
 * The StartRaft RPC keeps the last few clusters that it has replaced, in `<state directory>/cluster.recent-<time>`. Each
 * is a complete state directory (replaced-cluster.ts).
 *
 * - A cluster that has never had a key is erased instead, so that empty clusters cannot push out one with data.
 * - The largest cluster and the longest-lived stay too, because a test suite replaces many small ones within seconds.
 * - Only directories of this name are deleted. NewCluster uses another name, and an operator can rename a directory.
 */
import { nullIfRaftKvError } from "../../base/errors.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import type { FileSystem } from "../../engine/storage/fs/file-system.ts";
import { moveFile } from "../../engine/storage/fs/removal.ts";
import { applyWholeLog, readStoppedServerFiles } from "../../engine/storage/recovery/stopped-server.ts";
import { isLogFile, isSegmentFile, serverPaths } from "../../engine/storage/server-files.ts";
import { isUnknownInServerDirectory } from "../../engine/storage/server-storage.ts";
import { closeSegments } from "../../engine/storage/snapshot/checkpoint-loading.ts";
import { decodeStateFile } from "../../engine/storage/state-file.ts";
import { isClusterStarting } from "./cluster-record.ts";
import { frontendLockPath } from "./frontend-lock.ts";
import { deleteOldCluster } from "./replaced-cluster.ts";
import { serversWithFiles } from "./stopped-servers.ts";

const RECENT_CLUSTERS_TO_KEEP = 3;
const RECENT_CLUSTER_PATTERN = /^cluster\.recent-\d{4}-\d\d-\d\dT[\d.-]+Z$/;
const PADDING_SCAN_BYTES = 256 * 1024;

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
 * Deletes the oldest clusters beyond RECENT_CLUSTERS_TO_KEEP, except the largest and the longest-lived, and resolves to
 * their paths. `newest` stays even if the clock has gone back. So does a directory in which an operator has run a
 * frontend. Rejects, and deletes nothing, if a cluster cannot be measured.
 */
export async function deleteOldestRecentClusters(
  fs: FileSystem,
  stateDirectory: string,
  newest: string,
): Promise<readonly string[]> {
  const earlier = ((await fs.listDirectory(stateDirectory)) ?? [])
    .filter((name) => RECENT_CLUSTER_PATTERN.test(name))
    .map((name) => `${stateDirectory}/${name}`)
    .filter((path) => path !== newest && !fs.exists(frontendLockPath(path)));
  const oldest = earlier.slice(0, 1 - RECENT_CLUSTERS_TO_KEEP);
  if (oldest.length === 0) return [];
  const measured = await Promise.all([...earlier, newest].map((path) => measureCluster(fs, path)));
  // Of several equal clusters, the latest counts.
  const kept = new Set(
    (["bytes", "lifetimeMs"] as const).map(
      (measure) => measured.toSorted((a, b) => a[measure] - b[measure]).at(-1)?.path,
    ),
  );
  const unwanted = oldest.filter((path) => !kept.has(path));
  for (const path of unwanted) await deleteOldCluster(fs, path);
  return unwanted;
}

interface MeasuredCluster {
  readonly path: string;
  /** The log and the store of its largest server. */
  readonly bytes: number;
  /** From the creation of its oldest server to its replacement, or 0 if the file system records no creation times. */
  readonly lifetimeMs: number;
}

async function measureCluster(fs: FileSystem, path: string): Promise<MeasuredCluster> {
  const time = path.slice(path.lastIndexOf("recent-") + "recent-".length);
  const replacedAtMs = Date.parse(time.replace(/T(\d\d)-(\d\d)-/, "T$1:$2:"));
  let bytes = 0;
  let lifetimeMs = 0;
  for (const id of await serversWithFiles(fs, path)) {
    const { directory } = serverPaths(path, id);
    let serverBytes = 0;
    for (const name of (await fs.listDirectory(directory)) ?? [])
      if (isLogFile(name) || isSegmentFile(name))
        serverBytes += await bytesWithoutPadding(fs, `${directory}/${name}`);
    bytes = Math.max(bytes, serverBytes);
    const createdAtMs = fs.metadataOf(directory)?.createdAtMs || replacedAtMs;
    lifetimeMs = Math.max(lifetimeMs, replacedAtMs - createdAtMs);
  }
  return { path, bytes, lifetimeMs };
}

/** A server that was killed leaves zeros at the end of its files, which would make an empty cluster look large. */
async function bytesWithoutPadding(fs: FileSystem, path: string): Promise<number> {
  const file = await fs.openRead(path);
  if (file === null) return 0;
  try {
    for (let end = file.size; end > 0; end -= PADDING_SCAN_BYTES) {
      const start = Math.max(0, end - PADDING_SCAN_BYTES);
      const last = (await file.read(start, end - start)).findLastIndex((byte) => byte !== 0);
      if (last >= 0) return start + last + 1;
    }
    return 0;
  } finally {
    await file.close();
  }
}

/**
 * Creates a new cluster from a snapshot file or an archive. Each step is durable before the next one begins:
 *
 *   1. Check that the state directory is empty, and lock it against frontends.
 *   2. Write cluster.json with the state "starting". In this state, a frontend acts as if no cluster existed.
 *   3. Create the files of each server: snapshot, log, state file. Save the users and roles, which the frontend needs
 *      before any server runs.
 *   4. Write cluster.json with the state "started".
 *
 * The cluster gets a new id and new members, so that its servers never mix with those of the old cluster. Retries of
 * writes from before the snapshot are still recognised.
 *
 * Each server starts in the snapshot's term, with no vote cast. The first election raises the term, so every new entry
 * has a higher term than the entries that the snapshot covers.
 */
import { randomUUID } from "node:crypto";
import { RaftKvError } from "../../../base/errors.ts";
import { revisionAfterGivingUpWrites, type RevisionBump } from "../../../engine/kv/revision-jump.ts";
import { initialConfiguration } from "../../../engine/raft/configuration.ts";
import type { LogPosition } from "../../../engine/raft/snapshot-position.ts";
import { temporaryPath } from "../../../engine/storage/fs/durable-files.ts";
import type { FileSystem } from "../../../engine/storage/fs/file-system.ts";
import { clusterVersionAfterRecovery } from "../../../engine/kv/cluster-info.ts";
import { restoredInitialState } from "../../../engine/storage/recovery/restored-state.ts";
import { openSnapshotSource, type RestoreSource } from "../../../backup/restore-source.ts";
import { createServerStorage } from "../../../engine/storage/server-storage.ts";
import { saveUsers, usersPath } from "../../../engine/storage/users-file.ts";
import { writeClusterRecord } from "../../../frontend/supervisor/cluster-record.ts";
import { FrontendLock } from "../../../frontend/supervisor/frontend-lock.ts";
import { eraseServers } from "../../../frontend/supervisor/stopped-servers.ts";
import { NEW_CLUSTER_IDENTITY_DEFAULTS } from "../../../engine/storage/storage.ts";

export interface RestoredCluster extends Pick<RestoreSource, "archived" | "warnings"> {
  readonly clusterId: string;
  readonly logPosition: LogPosition;
  readonly keyCount: number;
  readonly revision: number;
}

/**
 * Creates a cluster's files in `stateDir`. `source` is the path of a snapshot file, or a function that opens a backup.
 *
 * A failure leaves no cluster, and rejects with RaftKvError: "corruption" for a damaged file, "failedPrecondition" if
 * the file is not a snapshot or the directory is not empty, "io" or "diskFull".
 */
export async function restoreClusterFiles(
  fs: FileSystem,
  source: string | (() => Promise<RestoreSource>),
  stateDir: string,
  servers: number,
  bump: RevisionBump = null,
): Promise<RestoredCluster> {
  await requireEmptyDirectory(fs, stateDir);
  await using content = await (typeof source === "string" ? openSnapshotSource(fs, source) : source());
  const { store } = content.state;
  store.jumpToRevision(revisionAfterGivingUpWrites({ store }, bump, Date.now()));
  const lock = new FrontendLock(fs, stateDir);
  const isNew = (await fs.listDirectory(stateDir)) === null;
  await lock.take();
  try {
    await requireEmptyDirectory(fs, stateDir);
    const clusterId = await writeNewClusterFiles(fs, content, stateDir, servers);
    const { keyCount: keys, revision } = store;
    const { info, archived, warnings } = content;
    return { clusterId, logPosition: info.position, keyCount: keys, revision, archived, warnings };
  } catch (error) {
    await cleanUpAfterFailedRestore(fs, stateDir, isNew).catch(() => {});
    throw error;
  } finally {
    await lock.release();
  }
}

/**
 * Cleans up after a failed restore. Removes the lock file, and also the state directory if the restore created it.
 * Rejects if the directory holds other files.
 */
async function cleanUpAfterFailedRestore(fs: FileSystem, stateDir: string, isNew: boolean): Promise<void> {
  await requireEmptyDirectory(fs, stateDir);
  await fs.removeFile(`${stateDir}/frontend.lock`);
  if (isNew) await fs.removeDirectory(stateDir);
}

async function requireEmptyDirectory(fs: FileSystem, stateDir: string): Promise<void> {
  const names = ((await fs.listDirectory(stateDir)) ?? []).filter((name) => name !== "frontend.lock");
  if (names.length === 0) return;
  throw new RaftKvError(
    "failedPrecondition",
    `${stateDir} is not empty: it has ${names[0]}. Choose another directory`,
  );
}

async function writeNewClusterFiles(
  fs: FileSystem,
  backup: RestoreSource,
  stateDir: string,
  servers: number,
): Promise<string> {
  const clusterId = randomUUID();
  const members = initialConfiguration([...Array(servers).keys()]);
  const firstVersion = clusterVersionAfterRecovery(backup.state.clusterInfo);
  const cluster = { clusterId, members, ...NEW_CLUSTER_IDENTITY_DEFAULTS, firstVersion };
  const beginning = restoredInitialState(backup, cluster);
  const { auth } = beginning.snapshot.state;
  try {
    await writeClusterRecord(fs, stateDir, { state: "starting", clusterId, members });
    for (const { id: serverId } of members) {
      await createServerStorage(fs, stateDir, { ...cluster, serverId }, beginning);
    }
    if (!auth.hasNeverChanged) await saveUsers(fs, stateDir, { clusterId, serverId: 0 }, auth);
    await writeClusterRecord(fs, stateDir, { state: "started", clusterId, members });
    return clusterId;
  } catch (error) {
    // Delete the partial files, because the usual cause of a failure is a full disk. cluster.json is deleted last,
    // because it marks the other files as incomplete.
    await removePartialClusterFiles(fs, stateDir).catch(() => {});
    throw error;
  }
}

async function removePartialClusterFiles(fs: FileSystem, stateDir: string): Promise<void> {
  await eraseServers(fs, stateDir);
  const users = usersPath(stateDir, 0);
  for (const path of [temporaryPath(users), users]) await fs.removeFile(path);
  for (const name of ["cluster.json.tmp", "cluster.json"]) await fs.removeFile(`${stateDir}/${name}`);
  await fs.syncDirectory(stateDir);
}

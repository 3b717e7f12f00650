/**
 * Implements StartRaft, NewCluster and EraseCluster, which replace the cluster with one that has only its users and roles.
 *
 *   1. Check that the new servers' ports are free, and write the new cluster.json to a temporary file.
 *   2. Kill every server.
 *   3. Rename the new cluster.json into place, with the state "starting".
 *   4. Set the old servers' files aside (replaced-cluster.ts), or erase them. Create the new
 *      servers' files, start the servers, and wait until all serve and one is the leader.
 *   5. Write cluster.json with the state "started".
 *
 * A failure in step 1 changes nothing. After a failure in step 2 or 3, the old servers are restarted. A later failure
 * leaves no cluster.
 */
import { RaftKvError } from "../../base/errors.ts";
import { withDefaultAddressesBlanked, type Cluster } from "../../routing/calls/cluster.ts";
import { waitUntil, type Deadline } from "../../base/deadline.ts";
import { MemberRpcClients } from "../../routing/calls/server-clients.ts";
import type { AuthState } from "../../engine/kv/auth/auth-state.ts";
import { initialClusterInfo } from "../../engine/kv/cluster-info.ts";
import { RETRY_WINDOW_CAPACITY_IN_WRITES } from "../../engine/kv/log-rules.ts";
import { RetryWindow } from "../../engine/kv/retries/retry-window.ts";
import { RevisionStore } from "../../engine/kv/store/revision-store.ts";
import type { Configuration } from "../../engine/raft/configuration.ts";
import { createServerStorage, type InitialServerState } from "../../engine/storage/server-storage.ts";
import { NEW_CLUSTER_IDENTITY_DEFAULTS } from "../../engine/storage/storage.ts";
import { loadLatestUsers } from "../../engine/storage/users-file.ts";
import type { LaunchedServer } from "./launcher.ts";
import type { LocalServers } from "./local-servers.ts";
import type { SupervisedProcess } from "./process-table.ts";
import {
  prepareDirectoryForOldCluster,
  replacedClusterPath,
  setOldClusterAside,
  settleLeavingCluster,
} from "./replaced-cluster.ts";
import {
  deleteOldestRecentClusters,
  mayHaveHadKeys,
  putUnknownFilesBack,
  recentClusterPath,
} from "./recent-clusters.ts";
import { eraseServers } from "./stopped-servers.ts";
import { describeRoles, hasOneLeader } from "./server-statuses.ts";

const STATUS_TIMEOUT_MS = 500;

/** Files that are "kept" stay until an operator deletes them. "recent" ones stay for a few clusters (recent-clusters.ts). */
export type FateOfOldFiles = "kept" | "recent" | "erased";

export interface ReplaceClusterOptions {
  /** The cluster being replaced, or null if there is none. */
  readonly oldCluster: Cluster | null;
  readonly newCluster: Cluster;
  readonly oldFiles: FateOfOldFiles;
  readonly deadline: Deadline;
  /** Aborts the wait for the new cluster to start. The wait fails with the signal's reason. */
  readonly signal: AbortSignal;
  /**
   * Called with "changing" before the first server is stopped. Called again at the end with the resulting cluster, or
   * with null if a failure has left no cluster.
   */
  readonly onClusterChanged: (cluster: Cluster | "changing" | null) => void;
}

/**
 * Replaces the cluster with a fresh one. Resolves to the directory with the old files, or null if none were kept.
 * Rejects with RaftKvError: the code "noCluster" means that the old cluster is gone; with any other code, the old cluster keeps running.
 */
export async function replaceCluster(
  local: LocalServers,
  { oldCluster, newCluster, oldFiles, deadline, signal, onClusterChanged }: ReplaceClusterOptions,
): Promise<string | null> {
  const { fs, stateDirectory, logger } = local;
  const running = await local.processes.listRunningServers();
  const vacant = newCluster.members.filter(({ id }) => !running.some((server) => server.id === id));
  await Promise.all(vacant.map(({ id }) => local.waitUntilPortFree(id)));
  const commitRecord = await local.writeClusterRecordToTempFile(newCluster, "starting");
  onClusterChanged("changing");
  let users: AuthState;
  let aside: string | null = null;
  try {
    // Kill without a grace period: all servers stop, so there is no leadership to transfer.
    await local.processes.terminateAll(0);
    // The new cluster inherits the users. Read them after the servers have stopped, so that no change is missed.
    users = await loadLatestUsers(fs, stateDirectory);
    await settleLeavingCluster(local);
    const path = await chooseDirectoryForOldCluster(local, oldFiles);
    if (path !== null && (await prepareDirectoryForOldCluster(fs, stateDirectory))) aside = path;
    await commitRecord();
  } catch (error) {
    await restartStoppedServers(local, running);
    // Write the old cluster.json again. `commitRecord` may have replaced the file and then failed to sync the
    // directory.
    if (oldCluster !== null) {
      await local.saveClusterRecord(oldCluster).catch((reason: unknown) => {
        logger.error("the old cluster was not recorded again", { error: reason });
      });
    }
    onClusterChanged(oldCluster);
    throw error;
  }
  try {
    if (aside !== null) {
      await setOldClusterAside(local, aside);
      if (oldFiles === "recent") await tidyUpAfterStartRaft(local, aside);
    }
    await createCluster(local, newCluster, users, deadline, signal);
    onClusterChanged(newCluster);
    return aside;
  } catch (error) {
    onClusterChanged(null);
    if (oldCluster === null || !(error instanceof RaftKvError)) throw error;
    const fate =
      aside === null
        ? "the old cluster was erased before: call StartRaft again"
        : `the old cluster was stopped before, and its files are kept in ${fs.exists(aside) ? aside : stateDirectory}`;
    throw new RaftKvError("noCluster", `${error.message}; ${fate}`, { cause: error });
  }
}

/** Resolves to the directory for the stopped cluster's files; null if they are to be erased. */
async function chooseDirectoryForOldCluster(
  { fs, stateDirectory }: LocalServers,
  oldFiles: FateOfOldFiles,
): Promise<string | null> {
  if (oldFiles === "kept") return replacedClusterPath(stateDirectory, new Date());
  if (oldFiles === "erased" || !(await mayHaveHadKeys(fs, stateDirectory))) return null;
  return recentClusterPath(stateDirectory, new Date());
}

async function tidyUpAfterStartRaft(
  { fs, stateDirectory, logger }: LocalServers,
  aside: string,
): Promise<void> {
  await putUnknownFilesBack(fs, stateDirectory, aside);
  try {
    for (const path of await deleteOldestRecentClusters(fs, stateDirectory, aside))
      logger.info("an earlier cluster is deleted", { oldFiles: path });
  } catch (error) {
    logger.warn("an earlier cluster was not deleted", { error });
  }
}

/** Starts servers again without waiting until they serve. */
async function restartStoppedServers(
  local: LocalServers,
  stopped: readonly SupervisedProcess[],
): Promise<void> {
  const running = await local.processes.listRunningServers();
  for (const { id } of stopped) {
    if (running.some((server) => server.id === id)) continue;
    await local.launch(id).catch((error: unknown) => {
      local.logger.error("a server that StartRaft has stopped does not start again", { id, error });
    });
  }
}

/** Erases the old servers' files, starts the new servers, waits for a leader, and records the cluster as started. */
async function createCluster(
  local: LocalServers,
  cluster: Cluster,
  users: AuthState,
  deadline: Deadline,
  signal: AbortSignal,
): Promise<void> {
  const { clusterId } = cluster;
  const members = withDefaultAddressesBlanked(cluster.members, local.addressOf);
  const clients = new MemberRpcClients(cluster, local.authenticator.dialer);
  const launched: LaunchedServer[] = [];
  try {
    await eraseServers(local.fs, local.stateDirectory);
    for (const { id } of members) {
      const identity = { clusterId, serverId: id, members, ...NEW_CLUSTER_IDENTITY_DEFAULTS };
      await createServerStorage(
        local.fs,
        local.stateDirectory,
        identity,
        initialStateWithUsers(users, members),
      );
      launched.push(await local.launch(id));
    }
    const isLed = await waitUntil(deadline, async () => {
      signal.throwIfAborted();
      await Promise.all(launched.map((server) => server.checkRunning()));
      return hasOneLeader(await clients.fetchAllStatuses(STATUS_TIMEOUT_MS));
    });
    if (!isLed) {
      const roles = describeRoles(await clients.fetchAllStatuses(STATUS_TIMEOUT_MS));
      throw new RaftKvError("unavailable", `no leader was elected in time: ${roles}`);
    }
    await local.saveClusterRecord(cluster);
  } catch (error) {
    await Promise.allSettled(launched.map((server) => local.processes.terminate(server, 0)));
    throw error;
  } finally {
    clients.close();
  }
}

/**
 * Returns the initial state of a new cluster's servers. Users and roles go into a snapshot, so that each server
 * enforces them from its first call.
 */
function initialStateWithUsers(auth: AuthState, configuration: Configuration): InitialServerState {
  if (auth.hasNeverChanged) return {};
  const position = { index: 1, term: 1 };
  const store = new RevisionStore();
  const state = {
    appliedIndex: position.index,
    store,
    retryWindow: new RetryWindow(RETRY_WINDOW_CAPACITY_IN_WRITES),
    auth,
    clusterInfo: initialClusterInfo(NEW_CLUSTER_IDENTITY_DEFAULTS.firstVersion),
  };
  return {
    hardState: { currentTerm: position.term, votedFor: null, abstainsUntil: null },
    snapshot: { position, configuration, state },
  };
}

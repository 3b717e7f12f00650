import { randomUUID } from "node:crypto";
import type { Author } from "../../api/journal/audit.ts";
import { NO_AUTHOR, recordAuthorOfStart, terminateAndRecord } from "./process-events.ts";
import { RaftKvError } from "../../base/errors.ts";
import {
  describeMembers,
  newCluster,
  fillDefaultAddresses,
  type Cluster,
} from "../../routing/calls/cluster.ts";
import { NO_CLUSTER_MESSAGE } from "../../net/wire/etcd-errors.ts";
import { deadlineIn, remainingMs, waitUntil, type Deadline } from "../../base/deadline.ts";
import { MemberRpcClients } from "../../routing/calls/server-clients.ts";
import { formatPeers } from "../../base/config/peers.ts";
import { MAX_MEMBERS, findMemberById } from "../../engine/raft/configuration.ts";
import type { Member, MemberId } from "../../engine/raft/entry.ts";
import { readClusterRecord } from "./cluster-record.ts";
import { runPendingForceNewClusterSteps } from "./forced-cluster.ts";
import { replaceCluster, type FateOfOldFiles } from "./fresh-cluster.ts";
import { settleLeavingCluster } from "./replaced-cluster.ts";
import { FrontendLock } from "./frontend-lock.ts";
import { LaunchedServer } from "./launcher.ts";
import { LocalServers, type LocalServersOptions } from "./local-servers.ts";
import { findClusterWithoutClusterJson, seedsToProbeForRunningCluster } from "./lost-record.ts";
import type { SupervisedProcess } from "./process-table.ts";
import { hasStateFile, setServerAside } from "./stopped-servers.ts";
import { checkOtherVotersReady } from "./server-statuses.ts";
import type { ForceNewClusterIntent } from "../../server/lifecycle/model/intent.ts";

export interface SupervisorTimings {
  /** The timeout of the StartRaft RPC, which creates a cluster. Keep it below 15 s, the limit that docs/api.md promises. */
  readonly startRaftRpcTimeoutMs: number;
  /** How long a server may take to end after SIGTERM, before SIGKILL. */
  readonly sigtermGraceMs: number;
  /** How long the port of a server may stay in use after the server was killed. */
  readonly portReleaseTimeoutMs: number;
}

const DEFAULT_TIMINGS: SupervisorTimings = {
  startRaftRpcTimeoutMs: 14_000,
  sigtermGraceMs: 3000,
  portReleaseTimeoutMs: 3000,
};

const STATUS_TIMEOUT_MS = 500;
/** The timeout of the status calls that check the other servers before a server is replaced. */
const PEER_STATUS_TIMEOUT_MS = 3000;
/** How long a killed process may remain in the process table. */
const KILLED_PROCESS_EXIT_WAIT_MS = 1000;

export interface SupervisorOptions extends Omit<LocalServersOptions, "portReleaseTimeoutMs"> {
  /**
   * Called with the cluster to which calls should now be routed. The argument is null if there is no cluster, and
   * "changing" while StartRaft replaces it.
   */
  readonly onClusterChanged: (cluster: Cluster | "changing" | null) => void;
  readonly timings?: Partial<SupervisorTimings>;
  /**
   * Whether another cluster may be running on this machine, on the same ports. If so, the supervisor adopts a running
   * server only if that server was started with the supervisor's state directory.
   */
  readonly mayShareHostWithOtherCluster?: boolean | undefined;
}

/**
 * Starts, adopts and stops the server processes of one state directory.
 *
 * Operations are queued, so that no server id ever gets two processes. Waiting for a started server happens outside the
 * queue, so that several servers can replay their logs in parallel. A server that dies is restarted only by a
 * StartServer call.
 */
export class Supervisor {
  readonly #options: SupervisorOptions;
  readonly #timings: SupervisorTimings;
  readonly #localServers: LocalServers;
  readonly #lock: FrontendLock;
  readonly #stopController = new AbortController();
  /** The supervised cluster, with the members that its leader last reported. */
  #cluster: Cluster | null = null;
  /** Settles when the last operation in the queue has ended. */
  #operationQueueTail: Promise<unknown> = Promise.resolve();

  constructor(options: SupervisorOptions) {
    this.#options = options;
    this.#timings = { ...DEFAULT_TIMINGS, ...options.timings };
    this.#localServers = new LocalServers({
      ...options,
      portReleaseTimeoutMs: this.#timings.portReleaseTimeoutMs,
    });
    this.#lock = new FrontendLock(options.fs, this.#localServers.stateDirectory);
  }

  /**
   * Takes over the cluster of an earlier frontend. Resolves to that cluster, or to null if there is none. Rejects with
   * RaftKvError if another frontend supervises the directory, if cluster.json is unreadable, or if
   * `findClusterWithoutClusterJson` or `runPendingForceNewClusterSteps` fails.
   */
  adoptExistingCluster(forced: ForceNewClusterIntent | null = null): Promise<Cluster | null> {
    return this.#runExclusive(async () => {
      const { config, fs, logger } = this.#options;
      const { stateDirectory, addressOf } = this.#localServers;
      await this.#lock.take();
      await runPendingForceNewClusterSteps(this.#localServers, config, forced, this.#timings.sigtermGraceMs);
      const record = await readClusterRecord(fs, stateDirectory);
      if (record?.state === "starting") {
        logger.warn("an earlier StartRaft did not finish: call it again", { ...record });
        await settleLeavingCluster(this.#localServers);
        return null;
      }

      const seeds = (): ReturnType<typeof seedsToProbeForRunningCluster> =>
        seedsToProbeForRunningCluster(
          this.#localServers,
          config.seedServerIds,
          this.#options.mayShareHostWithOtherCluster,
        );
      const found =
        record ??
        (await findClusterWithoutClusterJson(
          this.#localServers.authenticator.dialer,
          fs,
          stateDirectory,
          seeds,
          logger,
        ));
      if (found === null) return null;
      const cluster = { clusterId: found.clusterId, members: fillDefaultAddresses(found.members, addressOf) };
      if (record === null) await this.#localServers.saveClusterRecord(cluster);
      logger.debug("cluster taken over", { ...cluster });
      this.#setCluster(cluster);
      return cluster;
    });
  }

  /**
   * Replaces any existing cluster with a new one of servers 0 to `servers - 1`. Resolves when all are serving and one
   * is the leader. Keeps the files of the last few clusters. Rejects with the errors of `replaceCluster`.
   */
  async startRaft(servers: number): Promise<void> {
    await this.#replaceCluster(servers, "recent");
  }

  /** Works like `startRaft`, but erases the old files. */
  async eraseCluster(servers: number): Promise<void> {
    await this.#replaceCluster(servers, "erased");
  }

  /** Works like `startRaft`, but never deletes the old files. Resolves to their new directory, or to null if there were none. */
  replaceWithNewCluster(servers: number): Promise<string | null> {
    return this.#replaceCluster(servers, "kept");
  }

  #replaceCluster(servers: number, oldFiles: FateOfOldFiles): Promise<string | null> {
    const deadline = deadlineIn(this.#timings.startRaftRpcTimeoutMs);
    return this.#runExclusive(async () => {
      if (!Number.isSafeInteger(servers) || servers < 1 || servers > MAX_MEMBERS) {
        const what = `a cluster has 1 to ${MAX_MEMBERS} servers, not ${servers}`;
        throw new RaftKvError("invalidArgument", what);
      }
      const next = newCluster(randomUUID(), servers, this.#localServers.addressOf);
      for (const { id } of next.members) this.#localServers.requireValidPort(id);
      if (remainingMs(deadline) < this.#timings.startRaftRpcTimeoutMs / 2) {
        throw new RaftKvError("unavailable", "another operation took too long: try again");
      }
      await this.#lock.take();
      return replaceCluster(this.#localServers, {
        oldCluster: this.#cluster,
        newCluster: next,
        oldFiles,
        deadline,
        signal: this.#stopController.signal,
        onClusterChanged: (cluster) => this.#setCluster(cluster),
      });
    });
  }

  /**
   * Starts server `id` unless it is running, and waits until it serves. A server that has files keeps them. A server
   * that has no files and is not a member is started with --join, and the caller must add it to the cluster.
   *
   * Resolves to whether a process was started. Rejects with RaftKvError. A server that misses the deadline keeps
   * running.
   */
  async startServer(id: MemberId, deadline: Deadline, author: Author = NO_AUTHOR): Promise<boolean> {
    const askedMs = Date.now();
    const isStarted = await this.#ensureServing(id, null, deadline);
    if (isStarted) await recordAuthorOfStart(this.#localServers, this.#cluster, id, askedMs, author);
    return isStarted;
  }

  /** Stops server `id` if it is running. With `kill`, sends SIGKILL at once. Rejects with RaftKvError. */
  stopServer(id: MemberId, kill: boolean, author: Author): Promise<void> {
    return this.#runExclusive(async () => {
      const cluster = this.#checkServerIsLocalAndGetCluster(id);
      await this.#lock.take();
      const server = await this.#findProcess(id);
      if (server !== undefined) {
        this.#options.logger.info("server is stopped on request", { id, kill });
        const graceMs = kill ? 0 : this.#timings.sigtermGraceMs;
        await terminateAndRecord(this.#localServers, cluster, server, graceMs, author);
        return;
      }
      const clients = new MemberRpcClients(cluster, this.#localServers.authenticator.dialer);
      if ((await clients.status(id, STATUS_TIMEOUT_MS).finally(() => clients.close())) === null) return;
      throw new RaftKvError(
        "failedPrecondition",
        `no frontend has started server ${id}: end its process yourself`,
      );
    });
  }

  /** Returns whether the member runs on this machine. */
  supervises({ id, address }: Member): boolean {
    return address === this.#localServers.addressOf(id);
  }

  /** Starts all members of the cluster that run on this machine. Logs those that fail. */
  async startMembers(deadline: Deadline): Promise<void> {
    const members = this.#cluster?.members ?? [];
    const here = members.filter((member) => this.supervises(member));
    const start = ({ id }: Member): Promise<unknown> =>
      this.startServer(id, deadline).catch((error: unknown) =>
        this.#options.logger.error("a server of the cluster does not start", { id, error }),
      );
    await Promise.all(here.map(start));
  }

  /**
   * Sets a stopped server's files aside, and starts it with --rejoin. The server then fetches its data from the other
   * members, and votes once it has caught up (src/server/lifecycle/steps/rejoin.ts). Waits until the server is serving.
   * Resolves to the directory with its old files, or to null if it had none. Rejects with RaftKvError, whose code is
   * "failedPrecondition" if this server is running or another voter is not.
   */
  async replaceServer(id: MemberId, deadline: Deadline, author: Author = NO_AUTHOR): Promise<string | null> {
    const askedMs = Date.now();
    const { fs, stateDirectory } = this.#localServers;
    let aside: string | null = null;
    try {
      const launched = await this.#runExclusive(async () => {
        const { clusterId, members } = await this.#checkReplaceable(id);
        aside = await setServerAside(fs, stateDirectory, id, new Date());
        this.#options.logger.info("server is replaced", { id, oldFiles: aside });
        const voters = members.filter((member) => member.voter || member.id === id);
        const cluster = ["--cluster-id", clusterId, "--peers", formatPeers(voters)];
        return this.#localServers.launch(id, "--rejoin", ...cluster);
      });
      await this.#ensureServing(id, launched, deadline);
    } catch (error) {
      if (aside === null || !(error instanceof RaftKvError)) throw error;
      throw new RaftKvError(error.code, `${error.message}; its old files are in ${aside}`, { cause: error });
    }
    await recordAuthorOfStart(this.#localServers, this.#cluster, id, askedMs, author);
    return aside;
  }

  /** Stops a server that was removed from the cluster, if it runs here. Its files stay. */
  stopRemovedServer(id: MemberId): Promise<void> {
    return this.#runExclusive(async () => {
      const server = this.#lock.isHeld ? await this.#findProcess(id) : undefined;
      if (server !== undefined)
        await terminateAndRecord(
          this.#localServers,
          this.#cluster,
          server,
          this.#timings.sigtermGraceMs,
          NO_AUTHOR,
        );
    });
  }

  /** Saves the leader's latest member list in cluster.json. */
  recordMembers(cluster: Cluster): void {
    const { logger } = this.#options;
    this.#runExclusive(async () => {
      if (this.#cluster?.clusterId !== cluster.clusterId) return;
      this.#cluster = cluster;
      logger.info("the cluster's members have changed", { members: describeMembers(cluster) });
      if (this.#lock.isHeld) await this.#localServers.saveClusterRecord(cluster);
    }).catch((error: unknown) => logger.warn("the cluster's members were not recorded", { error }));
  }

  /** Stops all servers, unless another frontend supervises them. Nothing can be started afterwards. */
  stopAll(): Promise<void> {
    this.#stopController.abort(new RaftKvError("unavailable", "the frontend is stopping"));
    return this.#enqueue(async () => {
      this.#setCluster(null);
      if (!this.#lock.isHeld) return;
      const stop = (server: SupervisedProcess): Promise<void> =>
        terminateAndRecord(this.#localServers, null, server, this.#timings.sigtermGraceMs, NO_AUTHOR);
      await Promise.all((await this.#localServers.processes.listRunningServers()).map(stop));
    });
  }

  /** Lets another frontend supervise the servers. */
  releaseLock(): Promise<void> {
    return this.#lock.release();
  }

  /** Runs an operation after all earlier ones, unless the supervisor is stopping. */
  #runExclusive<T>(run: () => Promise<T>): Promise<T> {
    return this.#enqueue(() => {
      this.#stopController.signal.throwIfAborted();
      return run();
    });
  }

  #enqueue<T>(run: () => Promise<T>): Promise<T> {
    const turn = this.#operationQueueTail.then(run);
    this.#operationQueueTail = turn.catch(() => {});
    return turn;
  }

  #setCluster(cluster: Cluster | "changing" | null): void {
    if (cluster !== "changing") this.#cluster = cluster;
    this.#options.onClusterChanged(cluster);
  }

  async #findProcess(id: MemberId): Promise<SupervisedProcess | undefined> {
    return (await this.#localServers.processes.listRunningServers()).find((server) => server.id === id);
  }

  /**
   * Waits until server `id` serves, and starts it if it is not running. `launched` is its process if the caller has
   * just started it. Resolves to whether the process is new. If the server is paused (SIGSTOP), it cannot answer, so
   * this method resolves without waiting for it.
   */
  async #ensureServing(id: MemberId, launched: LaunchedServer | null, deadline: Deadline): Promise<boolean> {
    const { clusterId } = await this.#runExclusive(async () => this.#checkServerIsLocalAndGetCluster(id));
    const address = this.#localServers.addressOf(id);
    const clients = new MemberRpcClients(
      { clusterId, members: [{ id, address, voter: false }] },
      this.#localServers.authenticator.dialer,
    );
    let server = launched;
    try {
      const isServing = await waitUntil(deadline, async () => {
        this.#stopController.signal.throwIfAborted();
        await server?.checkRunning();
        if ((await clients.status(id, STATUS_TIMEOUT_MS)) !== null) return true;
        if (server !== null) return false;
        const found = await this.#runExclusive(() => this.#findOrLaunch(id, clusterId));
        if (!(found instanceof LaunchedServer)) return this.#localServers.processes.isPaused(found);
        server = found;
        return false;
      });
      if (isServing) return server !== null;
      const what = `server ${id} runs, but does not serve ${address} yet`;
      throw new RaftKvError("unavailable", `${what}: call StartServer again to wait for it`);
    } finally {
      clients.close();
    }
  }

  async #findOrLaunch(id: MemberId, clusterId: string): Promise<SupervisedProcess | LaunchedServer> {
    const { fs, stateDirectory } = this.#localServers;
    const cluster = this.#checkServerIsLocalAndGetCluster(id);
    if (cluster.clusterId !== clusterId) {
      throw new RaftKvError("unavailable", "StartRaft has replaced the cluster");
    }
    const running = await this.#findProcess(id);
    if (running !== undefined) return running;
    const { members } = cluster;
    const isMember = findMemberById(members, id) !== null;
    if (!isMember && members.length >= MAX_MEMBERS) {
      const what = `the cluster has ${members.length} servers already: remove one before server ${id} is added`;
      throw new RaftKvError("failedPrecondition", what);
    }
    await this.#lock.take();
    await this.#localServers.waitUntilPortFree(id);
    if (isMember || (await hasStateFile(fs, stateDirectory, id))) return this.#localServers.launch(id);
    // A start that was interrupted may have left a log without a state file.
    await setServerAside(fs, stateDirectory, id, new Date());
    return this.#localServers.launch(id, "--join", members.map(({ address }) => address).join(","));
  }

  /**
   * Returns the current cluster. Throws RaftKvError if there is none, or if server `id` cannot run on this machine. The
   * server need not be a member yet.
   */
  #checkServerIsLocalAndGetCluster(id: MemberId): Cluster {
    if (!Number.isSafeInteger(id) || id < 0) {
      throw new RaftKvError("invalidArgument", `a server's id is 0 or more, not ${id}`);
    }
    if (this.#cluster === null) throw new RaftKvError("noCluster", NO_CLUSTER_MESSAGE);
    this.#localServers.requireValidPort(id);
    const here = this.#localServers.addressOf(id);
    const address = findMemberById(this.#cluster.members, id)?.address ?? here;
    if (address === here) return this.#cluster;
    const what = `server ${id} is at ${address}, not at ${here}: start it there`;
    throw new RaftKvError("failedPrecondition", what);
  }

  /** Returns the cluster if server `id` can be replaced now. Throws RaftKvError otherwise. */
  async #checkReplaceable(id: MemberId): Promise<Cluster> {
    const cluster = this.#checkServerIsLocalAndGetCluster(id);
    if (findMemberById(cluster.members, id) === null) {
      const what = `server ${id} is not in the cluster (${describeMembers(cluster)})`;
      throw new RaftKvError("failedPrecondition", `${what}: start it (raftkv start-server ${id}) to add it`);
    }
    await this.#lock.take();
    const clients = new MemberRpcClients(cluster, this.#localServers.authenticator.dialer);
    const statuses = await clients.fetchAllStatuses(PEER_STATUS_TIMEOUT_MS).finally(() => clients.close());
    const isAnswering = statuses.some((answer) => answer.id === id && answer.status !== null);
    const hasEnded = async (): Promise<boolean> => (await this.#findProcess(id)) === undefined;
    if (isAnswering || !(await waitUntil(deadlineIn(KILLED_PROCESS_EXIT_WAIT_MS), hasEnded))) {
      const what = `server ${id} is running: end its process first (raftkv status shows the PID)`;
      throw new RaftKvError("failedPrecondition", what);
    }
    await this.#localServers.waitUntilPortFree(id);
    checkOtherVotersReady(cluster, id, statuses);
    return cluster;
  }
}

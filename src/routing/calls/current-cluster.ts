import { declarePendingWork } from "../../base/process/pending-work.ts";
import type { Authenticator } from "../../auth/identity.ts";
import { CLUSTER_NOT_READY_MESSAGE, type Cluster } from "./cluster.ts";
import { NO_CLUSTER_MESSAGE } from "../../net/wire/etcd-errors.ts";
import { deadlineIn, remainingMs, type Deadline } from "../../base/deadline.ts";
import { RaftKvError } from "../../base/errors.ts";
import type { ServerStatus } from "../../net/wire/wire.ts";
import type { WireCode } from "../../net/wire/wire.ts";
import { NO_LEADER_PROBLEM, serverProblems, type Problem } from "../../health/problems.ts";
import { ClusterConnection, type ClusterConnectionOptions } from "./cluster-connection.ts";
import { failedReply, type ReplyFromFrontend } from "./frontend-reply.ts";

const STATUS_TIMEOUT_MS = 500;
/** How long `problems` waits for the leader if `isUrgent` is set: well below a Kubernetes liveness probe's 1 s timeout. */
const MAX_LEADER_WAIT_FOR_PROBE_MS = 300;
/** A new frontend may need a second to find its cluster (frontend/seed-search.ts). Probes and reports wait for that. */
const MAX_SEARCH_WAIT_MS = 1500;
/** A call waits for at most this share of its time, so that the error arrives before its deadline. */
const SEARCH_WAIT_SHARE = 0.8;

/** Holds the connection to the cluster that calls are routed to. Calls wait while the StartRaft RPC replaces the cluster. */
export class CurrentCluster {
  /** The credentials of the process that routes the calls. */
  readonly authenticator: Authenticator;
  readonly #options: Omit<ClusterConnectionOptions, "cluster" | "dialer">;
  /** Whether a cluster is being started or searched for. */
  #isAwaitingCluster = true;
  #connection: ClusterConnection | null = null;
  readonly #connectionWaiters = new Set<() => void>();

  constructor(
    authenticator: Authenticator,
    options: Omit<ClusterConnectionOptions, "cluster" | "dialer"> = {},
  ) {
    this.authenticator = authenticator;
    this.#options = options;
    declarePendingWork("calls that wait for a cluster", () => this.#connectionWaiters.size);
  }

  /** The connection to the cluster, or null if there is no cluster now. */
  get connection(): ClusterConnection | null {
    return this.#connection;
  }

  /**
   * Sets the cluster to which calls are routed. null means that there is no cluster, and "changing" makes calls wait
   * for the next one. In-flight calls to the previous cluster are not retried.
   */
  set(cluster: Cluster | "changing" | null): void {
    this.#isAwaitingCluster = cluster === "changing";
    this.#connection?.close();
    const isCluster = cluster !== null && cluster !== "changing";
    this.#connection = isCluster
      ? new ClusterConnection({ ...this.#options, cluster, dialer: this.authenticator.dialer })
      : null;
    for (const wake of this.#connectionWaiters) wake();
  }

  /**
   * Resolves to the cluster's connection, waiting while a cluster is being started or searched for. Resolves to null if
   * there is no cluster, or if the deadline passes.
   */
  async waitForConnection(deadline: Deadline): Promise<ClusterConnection | null> {
    while (this.#isAwaitingCluster && remainingMs(deadline) > 0) {
      await new Promise<void>((resolve) => {
        const settle = (): void => {
          clearTimeout(timer);
          this.#connectionWaiters.delete(settle);
          resolve();
        };
        const timer = setTimeout(settle, remainingMs(deadline));
        this.#connectionWaiters.add(settle);
      });
    }
    return this.#connection;
  }

  /** Waits briefly for the connection, on behalf of a call that has `callerMs` left. Rejects with RaftKvError if there is none. */
  async requireConnection(callerMs: number | null): Promise<ClusterConnection> {
    const waitMs = Math.min(MAX_SEARCH_WAIT_MS, SEARCH_WAIT_SHARE * (callerMs ?? Infinity));
    const connection = await this.waitForConnection(deadlineIn(waitMs));
    if (connection === null) throw new RaftKvError("unavailable", this.noClusterError.error);
    return connection;
  }

  /** The error to report to clients while `connection` is null. */
  get noClusterError(): { readonly code: WireCode; readonly error: string; readonly changing?: true } {
    return this.#isAwaitingCluster
      ? { code: "UNAVAILABLE", error: CLUSTER_NOT_READY_MESSAGE, changing: true }
      : { code: "NO_CLUSTER", error: NO_CLUSTER_MESSAGE };
  }

  /** Returns the error reply for a call that found no cluster to route to within `budgetMs` (see `waitForConnection`). */
  noClusterReply(budgetMs: number): ReplyFromFrontend {
    const { code, error } = this.noClusterError;
    if (code === "NO_CLUSTER") return failedReply(code, error);
    return failedReply(
      code,
      `${error}, and was not ready within ${Math.round(budgetMs)} ms: nothing was done`,
    );
  }

  /**
   * Returns the leader's health problems, which also affect the frontend's clients. With `isUrgent`, returns an empty
   * list instead of waiting for a slow leader.
   */
  problems(isUrgent: boolean): Promise<readonly Problem[]> {
    const asked = this.#fetchLeaderStatus().then((leader) =>
      leader === null ? [NO_LEADER_PROBLEM] : serverProblems(leader),
    );
    return isUrgent ? Promise.race([asked, Bun.sleep(MAX_LEADER_WAIT_FOR_PROBE_MS).then(() => [])]) : asked;
  }

  /** Fetches the leader's status, retrying once if leadership has moved. Resolves to null if no leader answers. */
  async #fetchLeaderStatus(): Promise<ServerStatus | null> {
    const connection = await this.waitForConnection(deadlineIn(MAX_SEARCH_WAIT_MS));
    if (connection === null) return null;
    for (let attempts = 0; attempts < 2; attempts++) {
      const leader = await connection.waitForLeaderPatiently(STATUS_TIMEOUT_MS);
      if (leader === null) break;
      const status = await connection.status(leader.id, STATUS_TIMEOUT_MS);
      if (status?.role === "leader" || (status !== null && connection.leader?.isRelay)) return status;
      connection.forgetLeader(leader);
    }
    return null;
  }

  /** Asks the servers for the cluster's members. */
  async refreshMemberList(): Promise<void> {
    await this.#connection?.pollMemberStatuses();
  }
}

/**
 * The agent of a continuous backup. It archives whichever cluster runs at the configured addresses. If that cluster is
 * replaced, or its log diverges from the archived log, the agent continues in a new folder of the archive.
 */
import { successfulAnswers, askAll } from "../../base/ask-all.ts";
import { RaftKvError } from "../../base/errors.ts";
import { keepAnswersOfMajorityCluster } from "../../net/target-cluster.ts";
import { ClusterBackupTask } from "./cluster-backup.ts";
import { FailureLog } from "./failure-log.ts";
import { ConditionVariable } from "./condition.ts";
import type { BackupAgentDependencies } from "./agent-parts.ts";

const MEMBER_REFRESH_INTERVAL_MS = 5000;
const CLUSTER_SEARCH_PAUSE_MS = 200;
const CLUSTER_SEARCH_TIMEOUT_MS = 2000;
/** Failures to find the cluster are not logged for this long, because it may still be starting. */
const WARN_CLUSTER_NOT_FOUND_AFTER_MS = 3000;
/** The timeout for archiving the last writes when the agent stops. */
const FLUSH_TIMEOUT_MS = 10_000;

export class BackupAgent {
  readonly #dependencies: BackupAgentDependencies;
  readonly #condition: ConditionVariable;
  /**
   * The running backups, oldest first. The last one archives the current cluster. The others belong to replaced
   * clusters, and are only finishing their uploads.
   */
  readonly #runningBackups = new Set<ClusterBackupTask>();
  readonly #divergedArchiveFolders = new Set<string>();
  /**
   * The ids of the clusters that this agent archived before the current one. Cleared when the agent switches back to
   * one of them.
   */
  readonly #replacedClusterIds = new Set<string>();
  #stopPromise: Promise<void> | null = null;

  constructor(parts: BackupAgentDependencies) {
    this.#dependencies = parts;
    this.#condition = new ConditionVariable(parts.clock);
  }

  /**
   * Archives until `stop` or `abort` is called. Rejects with RaftKvError after a permanent error, as when all members
   * refuse the agent at its start.
   */
  async run(): Promise<void> {
    try {
      await Promise.race([this.#backUpClusterAndItsSuccessors(), this.#refreshMembersPeriodically()]);
      await this.#stopPromise;
    } finally {
      this.abort();
    }
  }

  /** Resolves when the agent has found its cluster, or after CLUSTER_SEARCH_TIMEOUT_MS. */
  async waitUntilClusterFound(): Promise<void> {
    await this.#condition.until(() => this.#runningBackups.size > 0, CLUSTER_SEARCH_TIMEOUT_MS);
  }

  /**
   * Archives all writes acknowledged so far, and then stops the agent. Rejects with RaftKvError if some of them may be
   * missing from the archive.
   */
  stop(): Promise<void> {
    this.#stopPromise ??= this.#stop();
    return this.#stopPromise;
  }

  async #stop(): Promise<void> {
    await this.waitUntilClusterFound();
    const doubts = await Promise.all(
      this.#runningBackups.values().map((backup) => backup.finish(FLUSH_TIMEOUT_MS)),
    );
    this.abort();
    const doubt =
      doubts.length === 0
        ? "may lack writes, because the agent has not found its cluster"
        : doubts.findLast(Boolean);
    if (doubt) throw new RaftKvError("unavailable", `${this.#dependencies.store.location} ${doubt}`);
  }

  /** Aborts the agent without uploading queued entries. */
  abort(): void {
    this.#condition.close();
    for (const backup of this.#runningBackups) backup.abort();
  }

  async #backUpClusterAndItsSuccessors(): Promise<void> {
    const { log, store } = this.#dependencies;
    let clusterId = await this.#findCluster();
    while (clusterId !== null && !this.#condition.isClosed()) {
      log.info("archiving", { cluster: clusterId, archive: store.location });
      const parts = { ...this.#dependencies, store: store.newHandle?.() ?? store };
      const backup = new ClusterBackupTask(parts, clusterId, this.#divergedArchiveFolders);
      this.#runningBackups.add(backup);
      this.#condition.notifyAll();
      const successor = await backup.run();
      const retired =
        successor === null ? null : this.#finishUploadsOfReplacedCluster(backup, clusterId, successor);
      // A new ClusterBackupTask lists the archive to find where to continue, and would miss uploads that are still
      // pending. So if the cluster is the same, wait for the old task's uploads.
      if (successor === clusterId) await Promise.race([retired, backup.untilPausedForMissingVolume()]);
      if (successor !== clusterId) this.#replacedClusterIds.add(clusterId);
      if (successor !== null && this.#replacedClusterIds.has(successor)) this.#replacedClusterIds.clear();
      clusterId = successor;
    }
    await this.#condition.until(() => false);
  }

  async #finishUploadsOfReplacedCluster(
    backup: ClusterBackupTask,
    cluster: string,
    successor: string,
  ): Promise<void> {
    const what =
      cluster === successor
        ? "the cluster and the archive may have different histories"
        : "another cluster has replaced this one, and gets a folder of its own";
    this.#dependencies.log.warn(what, {
      cluster,
      successor,
    });
    // Upload the queued entries, because they may be the only copy of the replaced cluster's last writes.
    await backup.drain();
    this.#runningBackups.delete(backup);
  }

  /**
   * Resolves to the id of the cluster that answers at a majority of the configured addresses. Without a majority, the
   * first answer decides. Only answers from a cluster with a leader count. Resolves to null if the agent is stopped.
   */
  async #findCluster(): Promise<string | null> {
    const { sourceMembers, clock, log } = this.#dependencies;
    const failures = new FailureLog(clock, log, "find the cluster");
    const quietUntilMs = clock.nowMs() + WARN_CLUSTER_NOT_FOUND_AFTER_MS;
    while (!this.#condition.isClosed()) {
      await Promise.race([sourceMembers.discoverMembers(), this.#condition.pause(CLUSTER_SEARCH_PAUSE_MS)]);
      const found: { readonly clusterId: string }[] = [];
      const answers = sourceMembers.all
        .filter(({ isAtConfiguredAddress }) => isAtConfiguredAddress)
        .map(async (source) => {
          const { clusterId, isCurrent } = await source.call("ReadLog", {}, CLUSTER_SEARCH_TIMEOUT_MS);
          if (!isCurrent) throw new RaftKvError("unavailable", "the cluster has no leader");
          found.push({ clusterId });
          return clusterId;
        });
      try {
        const first = await Promise.any(answers);
        // Wait briefly for more answers, because the first may come from another cluster behind a stale DNS name.
        await Promise.race([Promise.allSettled(answers), this.#condition.pause(CLUSTER_SEARCH_PAUSE_MS)]);
        return keepAnswersOfMajorityCluster(found, answers.length)?.[0]?.clusterId ?? first;
      } catch (error) {
        const { errors } = error as AggregateError;
        if (errors.every(isPermanentRefusal)) throw errors[0];
        if (clock.nowMs() > quietUntilMs) failures.recordAndGetBackoffMs(errors[0]);
        await this.#condition.pause(CLUSTER_SEARCH_PAUSE_MS);
      }
    }
    return null;
  }

  async #refreshMembersPeriodically(): Promise<void> {
    while (!this.#condition.isClosed()) {
      await this.#condition.pause(MEMBER_REFRESH_INTERVAL_MS);
      if (!this.#condition.isClosed()) await this.#dependencies.sourceMembers.discoverMembers();
      if (!this.#condition.isClosed() && this.#replacedClusterIds.size > 0)
        await this.#switchBackToFormerCluster();
    }
  }

  /**
   * Switches back to a previously archived cluster if it answers at a majority of the addresses again. While that
   * cluster was down, a stale DNS name may have led the agent to the wrong cluster.
   */
  async #switchBackToFormerCluster(): Promise<void> {
    const given = this.#dependencies.sourceMembers.all.filter(
      ({ isAtConfiguredAddress }) => isAtConfiguredAddress,
    );
    const outcomes = await askAll(given, (source) => source.call("ReadLog", {}, CLUSTER_SEARCH_TIMEOUT_MS));
    const current = successfulAnswers(outcomes).filter(({ isCurrent }) => isCurrent);
    for (const [clusterId, { length }] of Map.groupBy(current, (reply) => reply.clusterId)) {
      if (this.#replacedClusterIds.has(clusterId) && 2 * length > given.length)
        [...this.#runningBackups].at(-1)?.markReplacedBy(clusterId);
    }
  }
}

/** Returns whether retrying is pointless, because the agent lacks permission or the member's release is too old. */
function isPermanentRefusal(error: unknown): boolean {
  return (
    error instanceof RaftKvError && (error.code === "permissionDenied" || error.code === "failedPrecondition")
  );
}

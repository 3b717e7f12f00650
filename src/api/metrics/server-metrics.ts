/** A member's metrics. Those that etcd also has keep etcd's names, so that its dashboards and alerts work. */
import type { LimitViolationTracker } from "../limits/limit-tally.ts";
import type { StateReader } from "../../engine/kv/state-reader.ts";
import type { StoreCapacity } from "../../engine/node/maintenance/capacity.ts";
import type { NodeEvent } from "../../engine/node/node-event.ts";
import type { Node } from "../../engine/node/node.ts";
import { REPAIR_KINDS, type RepairTracker } from "../../engine/node/repair/repairs.ts";
import type { LeaseExpiryManager } from "../../engine/lease/lease-clock.ts";
import type { WatchHub } from "../../engine/watch/watch-hub.ts";
import { counter, gauge, type Metric, epochSeconds, type Sample } from "../../base/observability/metrics.ts";
import { ETCD_VERSION } from "../etcd/header.ts";
import { CallMetrics } from "./call-metrics.ts";
import { PeerMetrics } from "./peer-metrics.ts";
import { EngineMetrics } from "./work-metrics.ts";
import { hexMemberIdOf, type EtcdIdSettings } from "../../engine/storage/member-ids.ts";
import type { ArchiveStatus } from "../../engine/node/feed/archive-progress.ts";
import { archiveWarnings } from "../../health/archives.ts";
import { standbyLagMs, standbyProblems } from "../../health/standby.ts";
import { standbyPhaseOf, STANDBY_PHASES } from "../../health/standby-phase.ts";
import { standbyState } from "../native/standby-service.ts";
import type { SourceCost, StandbyState } from "../../net/wire/wire.ts";

/** The components that supply the metrics for rate limits, watches and leases. */
interface MetricSources {
  readonly limitViolationTracker: Pick<LimitViolationTracker, "metrics">;
  readonly watchHub: WatchHub;
  readonly leaseExpiryManager: LeaseExpiryManager;
}

export class ServerMetrics {
  readonly peerMetrics: PeerMetrics;
  readonly calls: CallMetrics;
  readonly engineMetrics = new EngineMetrics();
  readonly repairs: RepairTracker;
  #leaderChanges = 0;
  #failovers = 0;
  /**
   * Whether this member has begun a pre-vote since it last knew a leader. This tells a failover from a leadership
   * transfer, which skips the pre-vote.
   */
  #ranPreVoteSinceLastLeader = false;

  constructor(repairs: RepairTracker, nowMs: () => number) {
    this.peerMetrics = new PeerMetrics(nowMs);
    this.calls = new CallMetrics(this.peerMetrics.incomingTrafficOf, nowMs);
    this.repairs = repairs;
  }

  recordNodeEvent(event: NodeEvent): void {
    if (event.kind === "becamePreCandidate") this.#ranPreVoteSinceLastLeader = true;
    if (event.kind === "leaderKnown" || event.kind === "becameLeader") {
      if (event.kind === "becameLeader" && this.#ranPreVoteSinceLastLeader && this.#leaderChanges > 0)
        this.#failovers += 1;
      this.#leaderChanges += 1;
      this.#ranPreVoteSinceLastLeader = false;
    }
    if (event.kind === "repaired") this.repairs.record(event);
    this.peerMetrics.recordNodeEvent(event);
  }

  collect(
    node: Node,
    machine: StateReader,
    capacity: StoreCapacity,
    services: MetricSources,
    cluster: EtcdIdSettings,
  ): readonly Metric[] {
    const { id, role, leaderId, commitIndex, configuration, diskFull } = node.status();
    const { usage, compactedRevision } = machine.store;
    const isLearner = configuration.some((member) => member.id === id && !member.voter);
    const { pending, failed } = node.health.proposalCounts;
    return [
      gauge("etcd_server_id", "The id of this server.", [[{ server_id: hexMemberIdOf(cluster, id) }, 1]]),
      gauge("etcd_server_version", "The etcd whose API this is.", [[{ server_version: ETCD_VERSION }, 1]]),
      gauge("etcd_cluster_version", "The etcd whose API the cluster has.", [
        [
          {
            cluster_version: ETCD_VERSION.replace(/\.\d+$/, ""),
          },
          1,
        ],
      ]),
      gauge("etcd_server_has_leader", "Whether this server knows a leader.", leaderId !== null),
      gauge("etcd_server_is_leader", "Whether this server leads.", role === "leader"),
      gauge("etcd_server_is_learner", "Whether this server has no vote.", isLearner),
      counter("etcd_server_leader_changes_seen_total", "New leaders.", this.#leaderChanges),
      counter(
        "raftkv_failovers_total",
        "Elections that this server has won after the loss of a leader.",
        this.#failovers,
      ),
      gauge("raftkv_alarm", "Whether an alarm blocks writes.", [
        [{ type: "NOSPACE" }, Number(machine.clusterInfo.hasOutOfSpaceAlarm)],
        [{ type: "CORRUPT" }, Number(machine.clusterInfo.isBlockedByCorruptAlarm)],
      ]),
      gauge(
        "raftkv_damaged_values",
        "Damaged values that are not repaired yet.",
        node.health.damagedValueCount,
      ),
      gauge("etcd_server_proposals_committed_total", "The last committed entry.", commitIndex),
      gauge("etcd_server_proposals_applied_total", "The last applied entry.", machine.appliedIndex),
      gauge("etcd_server_proposals_pending", "Writes that are not committed yet.", pending),
      counter("etcd_server_proposals_failed_total", "Writes with an unknown outcome.", failed),
      gauge("etcd_mvcc_db_total_size_in_bytes", "What counts against the quota.", capacity.quotaUsageBytes),
      gauge("raftkv_segment_bytes", "The segments, with their dead records.", usage.fileBytes),
      gauge("etcd_mvcc_db_total_size_in_use_in_bytes", "Keys and their history.", usage.liveBytes),
      gauge(
        "etcd_server_quota_backend_bytes",
        "The quota, or else what the disk has room for.",
        capacity.quotaBytes,
      ),
      gauge("raftkv_index_bytes", "The memory of the index.", usage.memoryBytes),
      gauge(
        "raftkv_index_limit_bytes",
        "The memory of the index at which new keys are refused.",
        capacity.maxIndexBytes,
      ),
      gauge("etcd_debugging_mvcc_keys_total", "Keys.", machine.keyCount),
      gauge("etcd_debugging_mvcc_current_revision", "The last revision.", machine.revision),
      gauge("etcd_debugging_mvcc_compact_revision", "The last compacted revision.", compactedRevision),
      gauge("etcd_mvcc_db_open_read_transactions", "Readers that hold a revision.", usage.pinCount),
      gauge("raftkv_disk_stalled", "Whether a write to the disk hangs.", node.health.stallCause === "disk"),
      gauge("raftkv_disk_full", "Whether writes wait for free disk space.", diskFull),
      gauge(
        "raftkv_disk_short",
        "Whether the disk is full except for its reserve.",
        node.health.isDiskNearlyFull,
      ),
      ...resourceMetrics(capacity),
      counter(
        "raftkv_repairs_total",
        "Damage that was repaired.",
        REPAIR_KINDS.map((kind) => [{ kind }, this.repairs.countOf(kind)]),
      ),
      ...metricsOfBackupArchives(node.logFeed.archiveProgress.statuses()),
      ...standbyMetrics(standbyState(machine, 1000 * epochSeconds())),
      ...metricsOfStoreActivity(machine, services),
      ...services.limitViolationTracker.metrics(machine.auth.isEnabled),
      ...this.engineMetrics.collect(),
      ...this.peerMetrics.collect(node.status(), cluster),
      ...this.calls.collect(),
    ];
  }
}

function resourceMetrics({ resources }: StoreCapacity): readonly Metric[] {
  if (resources === null) return [];
  const { memoryLimitBytes, freeDiskBytes } = resources;
  return [
    gauge("raftkv_memory_limit_bytes", "The memory of the machine or container.", memoryLimitBytes),
    ...(freeDiskBytes === null
      ? []
      : [gauge("raftkv_disk_free_bytes", "The free disk space.", freeDiskBytes)]),
  ];
}

function metricsOfBackupArchives(archives: readonly ArchiveStatus[]): readonly Metric[] {
  if (archives.length === 0) return [];
  const each = (valueOf: (archive: ArchiveStatus) => number): readonly Sample<number>[] =>
    archives.map((archive) => [{ archive: archive.name }, valueOf(archive)]);
  return [
    gauge(
      "raftkv_backup_lag_seconds",
      "The highest lag of an archive.",
      Math.max(...archives.map(({ lagMs }) => lagMs)) / 1000,
    ),
    gauge(
      "raftkv_backup_archive_lag_seconds",
      "The age of the oldest write that the archive cannot restore. 0: there is none.",
      each(({ lagMs }) => lagMs / 1000),
    ),
    gauge(
      "raftkv_backup_healthy",
      "1 if the archive has an agent, is proven and is not behind.",
      each((archive) => Number(archiveWarnings(archive).length === 0)),
    ),
    gauge(
      "raftkv_backup_has_gap",
      "1 if the archive cannot restore some states of its kept period.",
      each(({ gaps }) => Number(gaps !== undefined)),
    ),
    gauge(
      "raftkv_backup_last_proof_timestamp_seconds",
      "When the archive was last restored and compared. 0: not known.",
      each(({ proofAgeMs }) =>
        proofAgeMs === undefined ? 0 : Math.round(epochSeconds() - proofAgeMs / 1000),
      ),
    ),
  ];
}

function standbyMetrics(state: StandbyState | null): readonly Metric[] {
  if (state === null) return [];
  const isHealthy = standbyProblems(state).length === 0;
  const health = gauge(
    "raftkv_standby_healthy",
    "1 if the standby is current, and proven equal to its source.",
    isHealthy,
  );
  if (state.isOpen) return isHealthy ? [] : [health];
  const {
    equalMs = 0,
    differentRevision = 0,
    awaitsUsers = false,
    hasFrozenUsers = false,
    cost,
  } = state.notes ?? {};
  const lagMs = standbyLagMs(state);
  return [
    health,
    ...(lagMs === null
      ? []
      : [
          gauge(
            "raftkv_standby_lag_seconds",
            "How old the writes may be that the standby lacks.",
            lagMs / 1000,
          ),
        ]),
    gauge(
      "raftkv_standby_differs",
      "Whether the last comparison has found a difference.",
      differentRevision > 0,
    ),
    gauge(
      "raftkv_standby_last_equal_timestamp_seconds",
      "When both were last proven equal. 0: not yet.",
      equalMs / 1000,
    ),
    counter("raftkv_standby_loads_total", "Snapshots of the source that were loaded.", state.loads),
    gauge(
      "raftkv_standby_phase",
      "1 for the phase of the standby.",
      STANDBY_PHASES.filter((phase) => phase !== "open").map((phase) => [
        { phase },
        Number(phase === standbyPhaseOf(state).name),
      ]),
    ),
    gauge("raftkv_standby_users_waiting", "Whether changed users wait for the next snapshot.", awaitsUsers),
    gauge("raftkv_standby_users_frozen", "Whether no users are copied until --reload.", hasFrozenUsers),
    ...(cost ? metricsOfStandbyLoadOnSource(cost) : []),
  ];
}

function metricsOfStandbyLoadOnSource({
  calls,
  bytes,
  snapshots,
  logEntries,
}: SourceCost): readonly Metric[] {
  return [
    counter("raftkv_standby_source_calls_total", "Calls to the source.", calls),
    counter("raftkv_standby_source_bytes_total", "Bytes received from the source.", bytes),
    counter("raftkv_standby_source_snapshots_total", "Snapshots that the source was asked for.", snapshots),
    counter(
      "raftkv_standby_source_log_entries_total",
      "Calls that the source writes to its log.",
      logEntries,
    ),
  ];
}

function metricsOfStoreActivity(
  { store: { operationCounts }, auth }: StateReader,
  { watchHub, leaseExpiryManager }: MetricSources,
): readonly Metric[] {
  const { streams, watches, inStep, events, pendingEvents } = watchHub.metricCounts;
  return [
    counter("etcd_mvcc_put_total", "Puts.", operationCounts.puts),
    counter("etcd_mvcc_delete_total", "Deletes.", operationCounts.deletes),
    counter("etcd_mvcc_range_total", "Ranges.", operationCounts.rangeReads),
    counter(
      "etcd_mvcc_txn_total",
      "Transactions with several operations.",
      operationCounts.multiOperationTxnCount,
    ),
    gauge(
      "etcd_debugging_mvcc_total_put_size_in_bytes",
      "The keys and values of all puts.",
      operationCounts.totalBytesPut,
    ),
    counter(
      "etcd_debugging_mvcc_db_compaction_keys_total",
      "Compacted changes.",
      operationCounts.compactedChanges,
    ),
    gauge("etcd_debugging_mvcc_watch_stream_total", "Streams of watches.", streams),
    gauge("etcd_debugging_mvcc_watcher_total", "Watches.", watches),
    gauge("etcd_debugging_mvcc_slow_watcher_total", "Watches that read the history.", watches - inStep),
    gauge("etcd_debugging_mvcc_pending_events_total", "Events that wait for their clients.", pendingEvents),
    counter("etcd_debugging_mvcc_events_total", "Events for watches.", events),
    counter(
      "etcd_debugging_lease_renewed_total",
      "Renewals that this server saw as the leader.",
      leaseExpiryManager.renewalAndExpiryCounts.renewed,
    ),
    counter(
      "etcd_debugging_server_lease_expired_total",
      "Leases that this server ended as the leader.",
      leaseExpiryManager.renewalAndExpiryCounts.expired,
    ),
    gauge("etcd_debugging_auth_revision", "The revision of users and roles.", auth.revision),
  ];
}

/** Metrics on the duration of a member's disk writes, applies, compactions and reads. */
import { basename } from "node:path";
import {
  counter,
  epochSeconds,
  gauge,
  histogram,
  Histogram,
  monotonicMs,
  type Metric,
} from "../../base/observability/metrics.ts";
import type { Command } from "../../engine/kv/commands/command.ts";
import type { ApplyResult } from "../../engine/kv/state-machine.ts";
import type { NodeMetricsRecorder } from "../../engine/node/node-parts.ts";
import type { FileIoMeter } from "../../engine/storage/fs/os-file-system.ts";
import { isLogFile, isSegmentFile } from "../../engine/storage/server-files.ts";
import { declarationOf } from "../../engine/kv/commands/declarations.ts";

/** etcd's thresholds for a slow apply and a slow ReadIndex. */
const SLOW_APPLY_MS = 100;
const SLOW_READ_MS = 500;

/** Histogram buckets for lease TTLs, from 1 s to three months. */
const LEASE_TTL_BUCKETS = Array.from({ length: 24 }, (_, exponent) => 2 ** exponent);

/** Buckets from 1 ms to 9 minutes, for the histograms that etcd reports in milliseconds. */
const MILLISECOND_BUCKETS = LEASE_TTL_BUCKETS.slice(0, 20);

class FileWriteStats implements FileIoMeter {
  readonly appendDurations = new Histogram();
  readonly syncDurations = new Histogram();
  bytes = 0;

  recordAppend(byteLength: number, durationMs: number): void {
    this.bytes += byteLength;
    this.appendDurations.observe(durationMs);
  }

  recordSync(durationMs: number): void {
    this.syncDurations.observe(durationMs);
  }
}

export class EngineMetrics implements NodeMetricsRecorder {
  /** Called after each entry is applied, with etcd's name for its operation and the duration. */
  onApplied: ((operation: string, durationMs: number) => void) | null = null;
  readonly #raftLogWriteStats = new FileWriteStats();
  readonly #valueWriteStats = new FileWriteStats();
  readonly #snapshotWriteStats = new FileWriteStats();
  readonly #receivedSnapshotWriteStats = new FileWriteStats();
  readonly #snapshotSaveDurations = new Histogram();
  readonly #compactionPauses = new Histogram(MILLISECOND_BUCKETS);
  readonly #compactionDurations = new Histogram(MILLISECOND_BUCKETS);
  /** When the running compaction started, or null if none is running. */
  #compactingSinceMs: number | null = null;
  #firstCompactionStepDurationMs = 0;
  readonly #successfulApplyDurations = new Map<string, Histogram>();
  readonly #failedApplyDurations = new Map<string, Histogram>();
  readonly #leaseTtls = new Histogram(LEASE_TTL_BUCKETS);
  #applyingSinceMs = 0;
  #slowApplyCount = 0;
  #revokedLeaseCount = 0;
  #lastCompactionEpochSeconds = 0;
  #slowReadIndexCount = 0;
  #failedReadIndexCount = 0;

  meterForFile(path: string): FileIoMeter {
    const name = basename(path);
    if (isLogFile(name)) return this.#raftLogWriteStats;
    if (name.endsWith(".part")) return this.#receivedSnapshotWriteStats;
    return isSegmentFile(name) ? this.#valueWriteStats : this.#snapshotWriteStats;
  }

  /** Returns a copy of the histogram of log fsync durations. */
  raftLogFsyncDurations(): Histogram {
    return Histogram.sum([this.#raftLogWriteStats.syncDurations]);
  }

  recordApplyStart(): void {
    this.#applyingSinceMs = monotonicMs();
  }

  recordApplyEnd(command: Command, result: ApplyResult): void {
    const durationMs = monotonicMs() - this.#applyingSinceMs;
    const durations = result.kind === "refused" ? this.#failedApplyDurations : this.#successfulApplyDurations;
    const operation = declarationOf(command).metricLabel(command);
    durations.getOrInsertComputed(operation, newHistogram).observe(durationMs);
    this.onApplied?.(operation, durationMs);
    if (durationMs > SLOW_APPLY_MS) this.#slowApplyCount += 1;
    if (result.kind !== "applied") return;
    if (command.kind === "grantLease") this.#leaseTtls.observe(1000 * command.ttlSeconds);
    else if (command.kind === "revokeLease") this.#revokedLeaseCount += 1;
    else if (command.kind === "compact") this.#lastCompactionEpochSeconds = Math.floor(epochSeconds());
  }

  recordConfirmedRead(durationMs: number): void {
    if (durationMs > SLOW_READ_MS) this.#slowReadIndexCount += 1;
  }

  recordFailedRead(): void {
    this.#failedReadIndexCount += 1;
  }

  recordCompactionStep(durationMs: number): void {
    this.#compactionPauses.observe(1000 * durationMs);
    if (this.#compactingSinceMs !== null) return;
    this.#compactingSinceMs = monotonicMs();
    this.#firstCompactionStepDurationMs = durationMs;
  }

  recordCompactionEnd(): void {
    if (this.#compactingSinceMs === null) return;
    this.#compactionDurations.observe(
      1000 * (this.#firstCompactionStepDurationMs + monotonicMs() - this.#compactingSinceMs),
    );
    this.#compactingSinceMs = null;
  }

  recordSnapshotSave(durationMs: number): void {
    this.#snapshotSaveDurations.observe(durationMs);
  }

  collect(): readonly Metric[] {
    const applies = [this.#successfulApplyDurations, this.#failedApplyDurations].flatMap((durations) => {
      const success = String(durations === this.#successfulApplyDurations);
      return Array.from(durations, ([op, value]) => [{ op, success, version: "v3" }, value] as const);
    });
    return [
      histogram(
        "etcd_disk_wal_fsync_duration_seconds",
        "How long fsyncs of the log take.",
        this.#raftLogWriteStats.syncDurations,
      ),
      histogram(
        "etcd_disk_wal_write_duration_seconds",
        "How long writes to the log take.",
        this.#raftLogWriteStats.appendDurations,
      ),
      gauge("etcd_disk_wal_write_bytes_total", "Bytes written to the log.", this.#raftLogWriteStats.bytes),
      histogram(
        "etcd_disk_backend_commit_duration_seconds",
        "How long fsyncs of segments take.",
        this.#valueWriteStats.syncDurations,
      ),
      histogram(
        "etcd_snap_fsync_duration_seconds",
        "How long fsyncs of snapshots take.",
        this.#snapshotWriteStats.syncDurations,
      ),
      histogram(
        "etcd_snap_db_fsync_duration_seconds",
        "How long fsyncs of a leader's snapshots take.",
        this.#receivedSnapshotWriteStats.syncDurations,
      ),
      histogram(
        "etcd_debugging_snap_save_total_duration_seconds",
        "How long it takes to save a snapshot.",
        this.#snapshotSaveDurations,
      ),
      ...["db", "index"].map((part) =>
        histogram(
          `etcd_debugging_mvcc_${part}_compaction_pause_duration_milliseconds`,
          "How long a step of a compaction takes.",
          this.#compactionPauses,
        ),
      ),
      histogram(
        "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
        "How long compactions take.",
        this.#compactionDurations,
      ),
      histogram("etcd_server_apply_duration_seconds", "How long entries take to apply.", applies),
      counter("etcd_server_slow_apply_total", "Entries that took more than 100 ms.", this.#slowApplyCount),
      counter(
        "etcd_server_slow_read_indexes_total",
        "Read indexes that took more than 500 ms.",
        this.#slowReadIndexCount,
      ),
      counter(
        "etcd_server_read_indexes_failed_total",
        "Read indexes that no leader confirmed.",
        this.#failedReadIndexCount,
      ),
      counter("etcd_debugging_lease_granted_total", "Granted leases.", this.#leaseTtls.count),
      counter("etcd_debugging_lease_revoked_total", "Revoked leases.", this.#revokedLeaseCount),
      histogram("etcd_debugging_lease_ttl_total", "The TTLs of granted leases.", this.#leaseTtls),
      gauge(
        "etcd_debugging_mvcc_db_compaction_last",
        "When the last compaction was, since the epoch.",
        this.#lastCompactionEpochSeconds,
      ),
    ];
  }
}

const newHistogram = (): Histogram => new Histogram();

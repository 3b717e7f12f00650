/** Logs slow fsyncs, and decides whether the disk of a member is slow. */
import { basename } from "node:path";
import type { Logger } from "../../base/observability/logger.ts";
import { gauge, type Metric } from "../../base/observability/metrics.ts";
import { SlowLog } from "../../base/observability/slow-log.ts";
import type { Clock } from "../../base/clock.ts";
import type { FileIoMeter } from "../../engine/storage/fs/os-file-system.ts";
import { isLogFile } from "../../engine/storage/server-files.ts";

/** As in etcd, even a single fsync that takes longer than this is logged. */
const VERY_SLOW_FSYNC_MS = 1000;
/** An fsync counts as slow above this: ten times what a rotating disk needs. */
const SLOW_FSYNC_MS = 100;
/** The number of recent log fsyncs from which the disk is judged. */
const RECENT_FSYNCS_TO_KEEP = 10;
/**
 * Slow fsyncs are forgotten after this time. An idle member does not fsync, so its disk would otherwise count as slow
 * forever.
 */
const FORGET_SLOW_FSYNCS_AFTER_MS = 300_000;

export class FsyncMonitor {
  readonly #slowFsyncLogger: SlowLog;
  readonly #clock: Pick<Clock, "nowMs">;
  /** A ring buffer of the latest log fsync durations. */
  readonly #durationsMs = new Float64Array(RECENT_FSYNCS_TO_KEEP);
  #nextRingBufferIndex = 0;
  #lastSlowAtMs = -Infinity;

  constructor(log: Pick<Logger, "warn">, clock: Pick<Clock, "nowMs">) {
    this.#slowFsyncLogger = new SlowLog(
      { warn: (message, fields) => log.warn(message, fields, "slowDisk") },
      "slow fsync",
    );
    this.#clock = clock;
  }

  /**
   * The longest recent fsync of the log if the disk is slow, and otherwise null. The disk is slow if half of the recent
   * fsyncs were slow, or two were very slow. A single outlier may just be a process pause.
   */
  get longestRecentFsyncMsIfDiskSlow(): number | null {
    if (this.#haveSamplesExpired()) return null;
    const countAbove = (limitMs: number): number => this.#durationsMs.filter((ms) => ms > limitMs).length;
    const isSlow =
      countAbove(SLOW_FSYNC_MS) >= RECENT_FSYNCS_TO_KEEP / 2 || countAbove(VERY_SLOW_FSYNC_MS) >= 2;
    return isSlow ? Math.round(Math.max(...this.#durationsMs)) : null;
  }

  metrics(): readonly Metric[] {
    return [
      gauge(
        "raftkv_disk_slow",
        "Whether the last fsyncs of the log were slow.",
        this.longestRecentFsyncMsIfDiskSlow !== null,
      ),
    ];
  }

  /** Wraps the meter of the file at `path`, so that this monitor also sees the file's fsync durations. */
  addFsyncMonitoringToMeter(path: string, meter: FileIoMeter): FileIoMeter {
    const file = basename(path);
    const isLog = isLogFile(file);
    return {
      recordAppend: (byteLength, durationMs) => meter.recordAppend(byteLength, durationMs),
      recordSync: (durationMs) => {
        meter.recordSync(durationMs);
        if (isLog) this.#recordFsync(durationMs);
        if (
          durationMs > VERY_SLOW_FSYNC_MS ||
          (isLog && durationMs > SLOW_FSYNC_MS && this.longestRecentFsyncMsIfDiskSlow !== null)
        )
          this.#slowFsyncLogger.add(durationMs, () => ({ file, tookMs: Math.round(durationMs) }));
      },
    };
  }

  #recordFsync(durationMs: number): void {
    if (durationMs > SLOW_FSYNC_MS) {
      if (this.#haveSamplesExpired()) this.#durationsMs.fill(0);
      this.#lastSlowAtMs = this.#clock.nowMs();
    }
    this.#durationsMs[this.#nextRingBufferIndex] = durationMs;
    this.#nextRingBufferIndex = (this.#nextRingBufferIndex + 1) % RECENT_FSYNCS_TO_KEEP;
  }

  #haveSamplesExpired(): boolean {
    return this.#clock.nowMs() - this.#lastSlowAtMs > FORGET_SLOW_FSYNCS_AFTER_MS;
  }
}

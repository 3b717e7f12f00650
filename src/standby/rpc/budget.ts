/**
 * Limits the load that an agent puts on the source (rule Y6). Each kind of work has a debt in milliseconds, as in a
 * leaky bucket: work adds to it, time drains it, and callers wait while it is too high. The totals and debts are stored
 * in the standby, so a restarted agent inherits them.
 *
 * Example: a call that etcd writes to its log adds 1000 ms, and a debt of 30,000 ms is allowed. Of 32 such calls at
 * once, 30 are sent immediately, one waits for 1 s, and one for 2 s.
 */
import { backoffMs, type Backoff } from "../../base/backoff.ts";
import type { Clock } from "../../base/clock.ts";
import type { Limit, SourceCost } from "../../net/wire/wire.ts";

const USAGE_COUNTER_NAMES = ["calls", "bytes", "logEntries", "snapshots"] as const;
const LEAKY_BUCKET_NAMES = ["callsMs", "readsMs", "logEntriesMs", "snapshotsMs", "sessionsMs"] as const;
type LeakyBucketName = (typeof LEAKY_BUCKET_NAMES)[number];
type SourceUsageCounters = Record<(typeof USAGE_COUNTER_NAMES)[number], number>;

const DEBT_PER_CALL_MS = 1;
const MAX_BURST_CALLS = 1000;
const DEBT_PER_RAFT_ENTRY_MS = 1000;
const MAX_BURST_RAFT_ENTRIES = 30;
const MIN_DEBT_PER_SNAPSHOT_MS = 5000;
const SNAPSHOT_BUDGET_BYTES_PER_MS = 1024;
/**
 * The maximum burst of snapshot downloads for each purpose: copying users, and copying keys. All downloads count
 * against the same rate limit. The burst for users is smaller, so that one download remains for keys.
 */
const MAX_DOWNLOADS_IN_BURST_BY_PURPOSE = { users: 3, keys: 4 } as const;
/**
 * A snapshot download is wasted if the agent does not finish copying its data to the standby. Each wasted download in a
 * row multiplies the rate-limit cost of the next download by this factor.
 */
const BACKOFF_FACTOR_PER_WASTED_SNAPSHOT = 4;
const CONNECTIONS_BEFORE_BACKOFF = 3;
const RECONNECT_BACKOFF: Backoff = { firstMs: 500, maxMs: 30_000 };
/** The fraction of a RaftKV source's rate limits that the agent may use. */
const AGENT_SHARE_OF_SOURCE_RATE_LIMIT = 0.1;

export type SnapshotPurpose = keyof typeof MAX_DOWNLOADS_IN_BURST_BY_PURPOSE;

export interface EtcdRangeBounds {
  readonly key: Buffer;
  readonly range_end?: Buffer;
}

export interface SourceLoadLimits {
  /** The maximum rate at which comparisons read keys from the source. */
  readonly readBytesPerSecond: number;
  /** The longest rate-limit delay that one read, one snapshot download or one reconnection can add. */
  readonly maxThrottleDelayMs: number;
  /**
   * If the standby is further behind than this many bytes, it catches up from a snapshot instead of a watch. To serve a
   * watch, etcd decodes all missed revisions under a lock that blocks writes.
   */
  readonly maxWatchBacklogBytes: number;
}

export class SourceRateLimiter {
  readonly sourceLoadLimits: SourceLoadLimits;
  /**
   * True in an agent, where all calls to the source are rate-limited. False in an operator's command, which limits only
   * the reads that compare the source's keys with the standby's.
   */
  throttlesAllCalls = false;
  /** A RaftKV source can enforce rate limits of its own. These are the limits that may apply to the agent's user. */
  sourceRateLimits: readonly Limit[] = [];
  readonly #clock: Clock;
  readonly #usageTotals: SourceUsageCounters = { calls: 0, bytes: 0, logEntries: 0, snapshots: 0 };
  #usageTotalsAtLastSave: SourceUsageCounters = { ...this.#usageTotals };
  readonly #debtPaidOffAtMs = new Map<LeakyBucketName, number>();
  #downloadsSinceLastUsefulOne = 0;
  #failedConnectionCount = 0;

  constructor(clock: Clock, allowance: SourceLoadLimits) {
    this.#clock = clock;
    this.sourceLoadLimits = allowance;
  }

  /** Restores the state that `captureStateForSaving` returned `ageMs` ago, possibly in another process. */
  restoreState(saved: SourceCost, ageMs: number): void {
    for (const name of USAGE_COUNTER_NAMES)
      this.#usageTotals[name] += saved[name] - this.#usageTotalsAtLastSave[name];
    for (const name of LEAKY_BUCKET_NAMES)
      this.#debtPaidOffAtMs.set(name, this.#clock.nowMs() + saved[name] - ageMs);
    this.#usageTotalsAtLastSave = saved;
    this.#downloadsSinceLastUsefulOne = saved.unusedSnapshots;
    this.#failedConnectionCount = saved.failedSessions;
  }

  captureStateForSaving(): SourceCost {
    this.#usageTotalsAtLastSave = { ...this.#usageTotals };
    const debts = Object.fromEntries(
      LEAKY_BUCKET_NAMES.map((name) => [name, this.#rateLimitDebtMs(name)]),
    ) as Record<LeakyBucketName, number>;
    return {
      ...this.#usageTotals,
      ...debts,
      unusedSnapshots: this.#downloadsSinceLastUsefulOne,
      failedSessions: this.#failedConnectionCount,
    };
  }

  /**
   * Counts a call, and returns how many milliseconds it must wait. `isLogged` means that etcd writes the call to its
   * Raft log.
   */
  chargeCallAndGetWaitMs(isLogged: boolean): number {
    this.#usageTotals.calls += 1;
    const waitMs = this.#chargeIfThrottled("callsMs", DEBT_PER_CALL_MS) - MAX_BURST_CALLS * DEBT_PER_CALL_MS;
    if (!isLogged) return waitMs;
    this.#usageTotals.logEntries += 1;
    return Math.max(
      waitMs,
      this.#chargeIfThrottled("logEntriesMs", DEBT_PER_RAFT_ENTRY_MS) -
        MAX_BURST_RAFT_ENTRIES * DEBT_PER_RAFT_ENTRY_MS,
    );
  }

  /** The number of calls that can be made now without waiting. */
  get availableCallCount(): number {
    return Math.max(0, MAX_BURST_CALLS - this.#rateLimitDebtMs("callsMs") / DEBT_PER_CALL_MS);
  }

  recordReceivedBytes(bytes: number): void {
    this.#usageTotals.bytes += bytes;
  }

  /** Returns the reads and bytes per second that the agent may use to compare this key range of the source with the standby. */
  allowedReadRates(span: EtcdRangeBounds): { readonly reads: number; readonly bytes: number } {
    const limits = this.sourceRateLimits.filter(({ prefix }) => rangeOverlapsPrefix(span, prefix));
    const shareOf = (rate: "readsPerSecond" | "readBytesPerSecond"): number =>
      AGENT_SHARE_OF_SOURCE_RATE_LIMIT * Math.min(...limits.map((limit) => limit[rate] ?? Infinity));
    return {
      reads: shareOf("readsPerSecond"),
      bytes: Math.min(this.sourceLoadLimits.readBytesPerSecond, shareOf("readBytesPerSecond")),
    };
  }

  get waitBeforeNextReadMs(): number {
    return this.#rateLimitDebtMs("readsMs");
  }

  chargeRead(span: EtcdRangeBounds, bytes: number): void {
    const rates = this.allowedReadRates(span);
    const ms = 1000 * Math.max(1 / rates.reads, bytes / rates.bytes);
    this.#addRateLimitDebt("readsMs", Math.min(ms, this.sourceLoadLimits.maxThrottleDelayMs));
  }

  /** Returns how long the agent must wait before it may download a snapshot of this size. */
  timeUntilSnapshotAllowedMs(bytes: number, use: SnapshotPurpose): number {
    const credit = this.#downloadsSinceLastUsefulOne > 1 ? 0 : MAX_DOWNLOADS_IN_BURST_BY_PURPOSE[use] - 1;
    return this.throttlesAllCalls
      ? this.#rateLimitDebtMs("snapshotsMs") - credit * this.#debtForSnapshotMs(bytes, 0)
      : 0;
  }

  chargeSnapshot(bytes: number): void {
    this.#usageTotals.snapshots += 1;
    if (this.throttlesAllCalls)
      this.#addRateLimitDebt(
        "snapshotsMs",
        this.#debtForSnapshotMs(bytes, this.#downloadsSinceLastUsefulOne++),
      );
  }

  /** Refunds the cost of the bytes that the source did not send, after a download has failed. */
  refundBytesNotDownloaded(bytes: number, receivedBytes: number): void {
    const unused = this.#downloadsSinceLastUsefulOne - 1;
    if (this.throttlesAllCalls)
      this.#addRateLimitDebt(
        "snapshotsMs",
        this.#debtForSnapshotMs(receivedBytes, unused) - this.#debtForSnapshotMs(bytes, unused),
      );
  }

  resetSnapshotBackoff(): void {
    this.#downloadsSinceLastUsefulOne = 0;
  }

  get waitBeforeReconnectMs(): number {
    return this.#rateLimitDebtMs("sessionsMs");
  }

  /**
   * Records a new connection to the source. The connection counts as failed until the standby has caught up, so that an
   * agent in a crash loop also backs off.
   */
  increaseReconnectBackoff(): void {
    const restMs = backoffMs(
      RECONNECT_BACKOFF,
      Math.max(0, ++this.#failedConnectionCount - CONNECTIONS_BEFORE_BACKOFF),
    );
    this.#addRateLimitDebt("sessionsMs", Math.min(restMs, this.sourceLoadLimits.maxThrottleDelayMs));
  }

  resetReconnectBackoff(): void {
    this.#failedConnectionCount = 0;
    this.#debtPaidOffAtMs.delete("sessionsMs");
  }

  #debtForSnapshotMs(bytes: number, unused: number): number {
    const ms =
      Math.max(MIN_DEBT_PER_SNAPSHOT_MS, bytes / SNAPSHOT_BUDGET_BYTES_PER_MS) *
      BACKOFF_FACTOR_PER_WASTED_SNAPSHOT ** unused;
    return Math.min(ms, this.sourceLoadLimits.maxThrottleDelayMs);
  }

  /**
   * Adds `ms` of waiting time to the debt of the rate limit `name`, and returns its total debt. Returns 0 if calls are
   * not throttled.
   */
  #chargeIfThrottled(name: LeakyBucketName, ms: number): number {
    if (!this.throttlesAllCalls) return 0;
    this.#addRateLimitDebt(name, ms);
    return this.#rateLimitDebtMs(name);
  }

  #addRateLimitDebt(name: LeakyBucketName, ms: number): void {
    this.#debtPaidOffAtMs.set(
      name,
      Math.max(this.#clock.nowMs(), this.#debtPaidOffAtMs.get(name) ?? -Infinity) + ms,
    );
  }

  #rateLimitDebtMs(name: LeakyBucketName): number {
    return Math.max(0, Math.floor((this.#debtPaidOffAtMs.get(name) ?? -Infinity) - this.#clock.nowMs()));
  }
}

function rangeOverlapsPrefix({ key, range_end: end }: EtcdRangeBounds, prefix: Buffer): boolean {
  const order = key.subarray(0, prefix.length).compare(prefix);
  if (order >= 0 || end === undefined) return order === 0;
  return end.equals(Buffer.of(0)) || end.compare(prefix) > 0;
}

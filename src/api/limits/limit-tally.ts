/** Counts and logs this member's calls that exceed a quota or a rate limit. */
import { escapeUnprintable } from "../../base/observability/printable.ts";
import type { Logger } from "../../base/observability/logger.ts";
import { counter, type Metric, type Sample } from "../../base/observability/metrics.ts";
import {
  LIMIT_KINDS,
  isQuota,
  limitSubjectId,
  type UsageLimit,
  type LimitSubject,
  type LimitKind,
  type RateLimitKind,
} from "../../engine/kv/limits.ts";
import type { Clock } from "../../base/clock.ts";

/** The minimum interval between repeats of a warning about one quota or rate limit. */
const VIOLATION_WARNING_INTERVAL_MS = 10_000;
/**
 * How long a limit is still reported as reached after its last hit, so that the report stays stable while a client
 * pauses between retries.
 */
const RECENT_VIOLATION_WINDOW_MS = 60_000;

interface ViolationCounter {
  violationCount: number;
  lastViolationAtMs: number;
  readonly violationLogThrottle: LogThrottle;
  readonly queueFullLogThrottle: LogThrottle;
}

interface LogThrottle {
  /** How many calls have hit the limit since the last log line. */
  callsSinceLastLog: number;
  nextLogAtMs: number;
}

interface LimitViolationCounters {
  limit: UsageLimit;
  readonly byLimitKind: Partial<Record<LimitKind, ViolationCounter>>;
}

export class LimitViolationTracker {
  /** Returns how much of a rate limit this member's callers use, or null if unknown. The rate limiter installs this callback. */
  currentRateUsage: (limit: UsageLimit, rate: RateLimitKind) => number | null = () => null;
  readonly #getLimits: () => readonly UsageLimit[];
  readonly #log: Logger;
  readonly #clock: Pick<Clock, "nowMs">;
  readonly #countersByLimitId = new Map<string, LimitViolationCounters>();
  /**
   * The total hits for each kind of limit (`limitKindKey`). The totals keep the hits of removed limits, because
   * Prometheus interprets a decreasing counter as a restart.
   */
  readonly #totalViolationsByLimitKind = new Map<string, number>();

  /** `limits` returns the limits in this member's state machine. */
  constructor(limits: () => readonly UsageLimit[], log: Logger, clock: Pick<Clock, "nowMs">) {
    this.#getLimits = limits;
    this.#log = log;
    this.#clock = clock;
  }

  /** Counts a call that exceeded a limit, even if the limit is a dry run and did not refuse or delay the call. */
  recordViolation(limit: UsageLimit, measure: LimitKind): void {
    const count = this.#getOrCreateViolationCounter(limit, measure);
    count.violationCount += 1;
    this.#totalViolationsByLimitKind.set(
      limitKindKey(limit, measure),
      this.#totalViolations(limit, measure) + 1,
    );
    count.lastViolationAtMs = this.#clock.nowMs();
    const effect = isQuota(measure) ? "writes are refused" : "calls are delayed";
    this.#warnAtMostOncePerInterval(
      limit,
      measure,
      count.violationLogThrottle,
      limit.isDryRun ? "a limit is reached in a dry run" : `a limit is reached: ${effect}`,
    );
  }

  /** Logs that a call was refused because too many calls are already queued behind a rate limit. */
  warnThatQueueIsFull(limit: UsageLimit, rate: RateLimitKind): void {
    const { queueFullLogThrottle } = this.#getOrCreateViolationCounter(limit, rate);
    this.#warnAtMostOncePerInterval(
      limit,
      rate,
      queueFullLogThrottle,
      "a limit has too many waiting calls: further ones are refused",
    );
  }

  /** Returns how many calls have hit a limit since this member started or the limit was last changed. */
  violationCount(limit: UsageLimit, measure: LimitKind): number {
    return this.#getOrCreateCountersForLimit(limit)[measure]?.violationCount ?? 0;
  }

  /**
   * Returns whether a limit on one of `measures` has recently refused or delayed a call. Calls from before the limit
   * was last changed do not count.
   */
  wasAnyLimitRecentlyEnforced(measures: readonly LimitKind[]): boolean {
    const sinceMs = this.#clock.nowMs() - RECENT_VIOLATION_WINDOW_MS;
    return this.#getLimits().some((limit) => {
      const counts = this.#getOrCreateCountersForLimit(limit);
      return (
        !limit.isDryRun && measures.some((each) => (counts[each]?.lastViolationAtMs ?? -Infinity) > sinceMs)
      );
    });
  }

  /**
   * Returns the counters of limit hits. /metrics needs no login, so with authentication enabled, user names and
   * prefixes are omitted and the hits are summed per kind of limit.
   */
  metrics(isAuthEnabled: boolean): readonly Metric[] {
    const samples = new Map<string, Sample<number>>();
    for (const limit of this.#getLimits()) {
      const name = isAuthEnabled ? {} : { name: formatPrefixOrUserName(limit) };
      for (const measure of LIMIT_KINDS.filter((each) => limit[each] !== undefined)) {
        const labels = { scope: limit.scope, ...name, measure, dry_run: `${limit.isDryRun}` };
        const count = isAuthEnabled
          ? this.#totalViolations(limit, measure)
          : this.violationCount(limit, measure);
        samples.set(JSON.stringify(labels), [labels, count]);
      }
    }
    const help = "Calls that a limit has refused or delayed, or would have without a dry run.";
    return samples.size === 0 ? [] : [counter("raftkv_limit_reached_total", help, [...samples.values()])];
  }

  #warnAtMostOncePerInterval(
    limit: UsageLimit,
    measure: LimitKind,
    throttle: LogThrottle,
    message: string,
  ): void {
    const nowMs = this.#clock.nowMs();
    throttle.callsSinceLastLog += 1;
    if (nowMs < throttle.nextLogAtMs) return;
    const fields = {
      [limit.scope]: formatPrefixOrUserName(limit),
      measure,
      limit: limit[measure] ?? 0,
      calls: throttle.callsSinceLastLog,
    };
    this.#log.warn(message, fields, "limitReached");
    throttle.callsSinceLastLog = 0;
    throttle.nextLogAtMs = nowMs + VIOLATION_WARNING_INTERVAL_MS;
  }

  #getOrCreateViolationCounter(limit: UsageLimit, measure: LimitKind): ViolationCounter {
    return (this.#getOrCreateCountersForLimit(limit)[measure] ??= {
      violationCount: 0,
      lastViolationAtMs: -Infinity,
      violationLogThrottle: { callsSinceLastLog: 0, nextLogAtMs: -Infinity },
      queueFullLogThrottle: { callsSinceLastLog: 0, nextLogAtMs: -Infinity },
    });
  }

  #totalViolations(limit: UsageLimit, measure: LimitKind): number {
    return this.#totalViolationsByLimitKind.get(limitKindKey(limit, measure)) ?? 0;
  }

  #getOrCreateCountersForLimit(limit: UsageLimit): LimitViolationCounters["byLimitKind"] {
    const known = this.#countersByLimitId.get(limitSubjectId(limit));
    // Compare by value too, because installing a snapshot replaces each limit with an equal object.
    if (
      known !== undefined &&
      (known.limit === limit || JSON.stringify(known.limit) === JSON.stringify(limit))
    ) {
      known.limit = limit;
      return known.byLimitKind;
    }
    const present = new Set(this.#getLimits().map(limitSubjectId));
    for (const id of this.#countersByLimitId.keys()) if (!present.has(id)) this.#countersByLimitId.delete(id);
    const counts = { limit, byLimitKind: {} };
    this.#countersByLimitId.set(limitSubjectId(limit), counts);
    return counts.byLimitKind;
  }
}

function limitKindKey({ scope, isDryRun }: UsageLimit, measure: LimitKind): string {
  return `${scope} ${measure} ${isDryRun}`;
}

/**
 * Formats a limit's key prefix or user name as text. Bytes that are not valid UTF-8 are escaped, so that different
 * names do not look the same.
 */
function formatPrefixOrUserName({ name }: LimitSubject): string {
  const text = Buffer.from(name, "latin1").toString();
  return text.includes("\ufffd")
    ? name.replaceAll(/[\x80-\xff]/g, (byte) => `\\x${byte.charCodeAt(0).toString(16)}`)
    : text;
}

/** Describes the user or key prefix that a limit applies to, escaped for use in an error message. */
export function describeLimitTarget(subject: LimitSubject): string {
  if (subject.name === "") return "all keys";
  const quoted = escapeUnprintable(JSON.stringify(formatPrefixOrUserName(subject)));
  return `the ${subject.scope} ${quoted.replaceAll(/\\(\\x[89a-f][\da-f])/g, "$1")}`;
}

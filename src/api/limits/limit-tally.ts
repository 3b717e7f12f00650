/** Counts and logs the calls that reach a limit at this member, for quotas and rates alike. */
import { printable } from "../../base/observability/printable.ts";
import type { Logger } from "../../base/observability/logger.ts";
import { counter, type Metric, type Sample } from "../../base/observability/metrics.ts";
import {
  LIMIT_MEASURES,
  isQuota,
  subjectId,
  type Limit,
  type LimitSubject,
  type LimitMeasure,
  type RateMeasure,
} from "../../engine/kv/limits.ts";
import type { Clock } from "../../base/clock.ts";

/** The minimum interval between repeats of a warning about one quota or rate limit. */
const LOG_INTERVAL_MS = 10_000;
/**
 * How long a limit is still reported as reached after its last hit, so that the report stays stable while a client
 * pauses between retries.
 */
const RECENT_HIT_WINDOW_MS = 60_000;

interface HitCounter {
  hitCount: number;
  lastHitAtMs: number;
  readonly hitLogThrottle: LogThrottle;
  readonly overflowLogThrottle: LogThrottle;
}

interface LogThrottle {
  /** The number of calls since the last log line. */
  callsSinceLastLog: number;
  nextLogAtMs: number;
}

interface LimitHitCounters {
  limit: Limit;
  readonly byMeasure: Partial<Record<LimitMeasure, HitCounter>>;
}

export class LimitTally {
  /** Returns how much of a rate limit this member's callers use, or null if unknown. The rate limiter installs this callback. */
  currentRateUsage: (limit: Limit, rate: RateMeasure) => number | null = () => null;
  readonly #getLimits: () => readonly Limit[];
  readonly #log: Logger;
  readonly #clock: Pick<Clock, "nowMs">;
  readonly #countersByLimitId = new Map<string, LimitHitCounters>();
  /**
   * The total hits for each kind of limit (`limitKindKey`). The totals keep the hits of removed limits, because
   * Prometheus interprets a decreasing counter as a restart.
   */
  readonly #totalHitsByKind = new Map<string, number>();

  /** `limits` returns the limits that this member has applied. */
  constructor(limits: () => readonly Limit[], log: Logger, clock: Pick<Clock, "nowMs">) {
    this.#getLimits = limits;
    this.#log = log;
    this.#clock = clock;
  }

  /** Counts a call that exceeded a limit, even if the limit is a dry run and did not refuse or delay the call. */
  recordHit(limit: Limit, measure: LimitMeasure): void {
    const count = this.#getOrCreateHitCounter(limit, measure);
    count.hitCount += 1;
    this.#totalHitsByKind.set(limitKindKey(limit, measure), this.#totalHits(limit, measure) + 1);
    count.lastHitAtMs = this.#clock.nowMs();
    const effect = isQuota(measure) ? "writes are refused" : "calls are delayed";
    this.#warnThrottled(
      limit,
      measure,
      count.hitLogThrottle,
      limit.isDryRun ? "a limit is reached in a dry run" : `a limit is reached: ${effect}`,
    );
  }

  /** Logs that a call was refused because too many calls are already queued behind a rate limit. */
  logQueueOverflow(limit: Limit, rate: RateMeasure): void {
    const { overflowLogThrottle } = this.#getOrCreateHitCounter(limit, rate);
    this.#warnThrottled(
      limit,
      rate,
      overflowLogThrottle,
      "a limit has too many waiting calls: further ones are refused",
    );
  }

  /** Returns how many calls have hit a limit since this member started or the limit was last changed. */
  hitCount(limit: Limit, measure: LimitMeasure): number {
    return this.#hitCountersByMeasure(limit)[measure]?.hitCount ?? 0;
  }

  /**
   * Returns whether a limit on one of `measures` has recently refused or delayed a call. Calls from before the limit
   * was last changed do not count.
   */
  wasRecentlyEnforced(measures: readonly LimitMeasure[]): boolean {
    const sinceMs = this.#clock.nowMs() - RECENT_HIT_WINDOW_MS;
    return this.#getLimits().some((limit) => {
      const counts = this.#hitCountersByMeasure(limit);
      return !limit.isDryRun && measures.some((each) => (counts[each]?.lastHitAtMs ?? -Infinity) > sinceMs);
    });
  }

  /**
   * Returns the counters of limit hits. /metrics needs no login, so with authentication enabled, user names and
   * prefixes are omitted and the hits are summed per kind of limit.
   */
  metrics(isAuthEnabled: boolean): readonly Metric[] {
    const samples = new Map<string, Sample<number>>();
    for (const limit of this.#getLimits()) {
      const name = isAuthEnabled ? {} : { name: formatLimitName(limit) };
      for (const measure of LIMIT_MEASURES.filter((each) => limit[each] !== undefined)) {
        const labels = { scope: limit.scope, ...name, measure, dry_run: `${limit.isDryRun}` };
        const count = isAuthEnabled ? this.#totalHits(limit, measure) : this.hitCount(limit, measure);
        samples.set(JSON.stringify(labels), [labels, count]);
      }
    }
    const help = "Calls that a limit has refused or delayed, or would have without a dry run.";
    return samples.size === 0 ? [] : [counter("raftkv_limit_reached_total", help, [...samples.values()])];
  }

  #warnThrottled(limit: Limit, measure: LimitMeasure, throttle: LogThrottle, message: string): void {
    const nowMs = this.#clock.nowMs();
    throttle.callsSinceLastLog += 1;
    if (nowMs < throttle.nextLogAtMs) return;
    const fields = {
      [limit.scope]: formatLimitName(limit),
      measure,
      limit: limit[measure] ?? 0,
      calls: throttle.callsSinceLastLog,
    };
    this.#log.warn(message, fields, "limitReached");
    throttle.callsSinceLastLog = 0;
    throttle.nextLogAtMs = nowMs + LOG_INTERVAL_MS;
  }

  #getOrCreateHitCounter(limit: Limit, measure: LimitMeasure): HitCounter {
    return (this.#hitCountersByMeasure(limit)[measure] ??= {
      hitCount: 0,
      lastHitAtMs: -Infinity,
      hitLogThrottle: { callsSinceLastLog: 0, nextLogAtMs: -Infinity },
      overflowLogThrottle: { callsSinceLastLog: 0, nextLogAtMs: -Infinity },
    });
  }

  #totalHits(limit: Limit, measure: LimitMeasure): number {
    return this.#totalHitsByKind.get(limitKindKey(limit, measure)) ?? 0;
  }

  #hitCountersByMeasure(limit: Limit): LimitHitCounters["byMeasure"] {
    const known = this.#countersByLimitId.get(subjectId(limit));
    // Compare by value too, because installing a snapshot replaces each limit with an equal object.
    if (
      known !== undefined &&
      (known.limit === limit || JSON.stringify(known.limit) === JSON.stringify(limit))
    ) {
      known.limit = limit;
      return known.byMeasure;
    }
    const present = new Set(this.#getLimits().map(subjectId));
    for (const id of this.#countersByLimitId.keys()) if (!present.has(id)) this.#countersByLimitId.delete(id);
    const counts = { limit, byMeasure: {} };
    this.#countersByLimitId.set(subjectId(limit), counts);
    return counts.byMeasure;
  }
}

function limitKindKey({ scope, isDryRun }: Limit, measure: LimitMeasure): string {
  return `${scope} ${measure} ${isDryRun}`;
}

/**
 * Formats a limit's key prefix or user name as text. Bytes that are not valid UTF-8 are escaped, so that different
 * names do not look the same.
 */
function formatLimitName({ name }: LimitSubject): string {
  const text = Buffer.from(name, "latin1").toString();
  return text.includes("\ufffd")
    ? name.replaceAll(/[\x80-\xff]/g, (byte) => `\\x${byte.charCodeAt(0).toString(16)}`)
    : text;
}

/** Describes the user or key prefix that a limit applies to, escaped for use in an error message. */
export function describeLimitTarget(subject: LimitSubject): string {
  if (subject.name === "") return "all keys";
  const quoted = printable(JSON.stringify(formatLimitName(subject)));
  return `the ${subject.scope} ${quoted.replaceAll(/\\(\\x[89a-f][\da-f])/g, "$1")}`;
}

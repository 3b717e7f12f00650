/** Counts and logs the calls that reach a limit at this member, for quotas and rates alike. */
import { printable } from "../../base/observability/printable.ts";
import type { Logger } from "../../base/observability/logger.ts";
import { counter, type Metric, type Sample } from "../../base/observability/metrics.ts";
import {
  MEASURES,
  isQuota,
  subjectId,
  type Limit,
  type LimitSubject,
  type Measure,
  type Rate,
} from "../../engine/kv/limits.ts";
import type { Clock } from "../../base/clock.ts";

/** The minimum interval between repeats of a warning about one quota or rate limit. */
const LOG_INTERVAL_MS = 10_000;
/**
 * How long a limit is still reported as reached after its last hit, so that the report stays stable while a client
 * pauses between retries.
 */
const RECENT_MS = 60_000;

interface Count {
  reached: number;
  reachedAtMs: number;
  readonly reachedLog: LogThrottle;
  readonly overflowLog: LogThrottle;
}

interface LogThrottle {
  /** The number of calls since the last log line. */
  calls: number;
  nextLogMs: number;
}

interface Counts {
  limit: Limit;
  readonly byMeasure: Partial<Record<Measure, Count>>;
}

export class LimitTally {
  /** Returns how much of a rate limit this member's callers use, or null if unknown. The rate limiter installs this callback. */
  rateUse: (limit: Limit, rate: Rate) => number | null = () => null;
  readonly #limits: () => readonly Limit[];
  readonly #log: Logger;
  readonly #clock: Pick<Clock, "nowMs">;
  readonly #bySubject = new Map<string, Counts>();
  /**
   * Totals per kind of limit (`kindOf`). They include removed limits, because Prometheus reads a falling counter as a
   * restart.
   */
  readonly #totals = new Map<string, number>();

  /** `limits` returns the limits that this member has applied. */
  constructor(limits: () => readonly Limit[], log: Logger, clock: Pick<Clock, "nowMs">) {
    this.#limits = limits;
    this.#log = log;
    this.#clock = clock;
  }

  /** Counts a call that was refused or delayed, or would have been outside a dry run. */
  reached(limit: Limit, measure: Measure): void {
    const count = this.#countFor(limit, measure);
    count.reached += 1;
    this.#totals.set(kindOf(limit, measure), this.#totalOf(limit, measure) + 1);
    count.reachedAtMs = this.#clock.nowMs();
    const effect = isQuota(measure) ? "writes are refused" : "calls are delayed";
    this.#warn(
      limit,
      measure,
      count.reachedLog,
      limit.isDryRun ? "a limit is reached in a dry run" : `a limit is reached: ${effect}`,
    );
  }

  /** Logs that a call was refused because too many calls are already queued behind a rate limit. */
  logQueueOverflow(limit: Limit, rate: Rate): void {
    const { overflowLog } = this.#countFor(limit, rate);
    this.#warn(limit, rate, overflowLog, "a limit has too many waiting calls: further ones are refused");
  }

  /** Returns how many calls have hit a limit since this member started or the limit was last changed. */
  countOf(limit: Limit, measure: Measure): number {
    return this.#countsOf(limit)[measure]?.reached ?? 0;
  }

  /** Returns whether a limit on one of `measures` has recently refused or delayed a call. Changing a limit resets its history. */
  isEnforcing(measures: readonly Measure[]): boolean {
    const sinceMs = this.#clock.nowMs() - RECENT_MS;
    return this.#limits().some((limit) => {
      const counts = this.#countsOf(limit);
      return !limit.isDryRun && measures.some((each) => (counts[each]?.reachedAtMs ?? -Infinity) > sinceMs);
    });
  }

  /**
   * Returns the counters of limit hits. /metrics needs no login, so with authentication enabled, user names and
   * prefixes are omitted and the hits are summed per kind of limit.
   */
  metrics(isAuthEnabled: boolean): readonly Metric[] {
    const samples = new Map<string, Sample<number>>();
    for (const limit of this.#limits()) {
      const name = isAuthEnabled ? {} : { name: nameText(limit) };
      for (const measure of MEASURES.filter((each) => limit[each] !== undefined)) {
        const labels = { scope: limit.scope, ...name, measure, dry_run: `${limit.isDryRun}` };
        const count = isAuthEnabled ? this.#totalOf(limit, measure) : this.countOf(limit, measure);
        samples.set(JSON.stringify(labels), [labels, count]);
      }
    }
    const help = "Calls that a limit has refused or delayed, or would have without a dry run.";
    return samples.size === 0 ? [] : [counter("raftkv_limit_reached_total", help, [...samples.values()])];
  }

  #warn(limit: Limit, measure: Measure, throttle: LogThrottle, message: string): void {
    const nowMs = this.#clock.nowMs();
    throttle.calls += 1;
    if (nowMs < throttle.nextLogMs) return;
    const fields = {
      [limit.scope]: nameText(limit),
      measure,
      limit: limit[measure] ?? 0,
      calls: throttle.calls,
    };
    this.#log.warn(message, fields, "limitReached");
    throttle.calls = 0;
    throttle.nextLogMs = nowMs + LOG_INTERVAL_MS;
  }

  #countFor(limit: Limit, measure: Measure): Count {
    return (this.#countsOf(limit)[measure] ??= {
      reached: 0,
      reachedAtMs: -Infinity,
      reachedLog: { calls: 0, nextLogMs: -Infinity },
      overflowLog: { calls: 0, nextLogMs: -Infinity },
    });
  }

  #totalOf(limit: Limit, measure: Measure): number {
    return this.#totals.get(kindOf(limit, measure)) ?? 0;
  }

  #countsOf(limit: Limit): Counts["byMeasure"] {
    const known = this.#bySubject.get(subjectId(limit));
    // Compare by value too, because installing a snapshot replaces each limit with an equal object.
    if (
      known !== undefined &&
      (known.limit === limit || JSON.stringify(known.limit) === JSON.stringify(limit))
    ) {
      known.limit = limit;
      return known.byMeasure;
    }
    const present = new Set(this.#limits().map(subjectId));
    for (const id of this.#bySubject.keys()) if (!present.has(id)) this.#bySubject.delete(id);
    const counts = { limit, byMeasure: {} };
    this.#bySubject.set(subjectId(limit), counts);
    return counts.byMeasure;
  }
}

function kindOf({ scope, isDryRun }: Limit, measure: Measure): string {
  return `${scope} ${measure} ${isDryRun}`;
}

/** Returns the prefix or the user as text. Different names stay different: bytes that are not UTF-8 are escaped. */
function nameText({ name }: LimitSubject): string {
  const text = Buffer.from(name, "latin1").toString();
  return text.includes("\ufffd")
    ? name.replaceAll(/[\x80-\xff]/g, (byte) => `\\x${byte.charCodeAt(0).toString(16)}`)
    : text;
}

/** Describes the user or key prefix that a limit applies to, escaped for use in an error message. */
export function subjectText(subject: LimitSubject): string {
  if (subject.name === "") return "all keys";
  const quoted = printable(JSON.stringify(nameText(subject)));
  return `the ${subject.scope} ${quoted.replaceAll(/\\(\\x[89a-f][\da-f])/g, "$1")}`;
}

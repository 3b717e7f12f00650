/**
 * Counts the load from this member's clients in each recent second, by client, host and key prefix. The counts are not
 * replicated.
 *
 * Busy seconds are sampled. Example: after a second with 10,000 calls, about 1 call in 50 is counted, with weight 50.
 * Calls that transfer much data are always counted.
 */
import type { Clock, Timer } from "../../base/clock.ts";
import { COST_WEIGHTS, loadOfCall, accessedKeyPrefix, splitLoadByKeyPrefix } from "./call-cost.ts";
import { LoadCounters } from "./load-counters.ts";
import type { FinishedCall, FinishedCallPublisher } from "./finished-calls.ts";
import { LoadTables, type LoadWindow } from "./load-tables.ts";
import { TOP_COMMAND_MAX_SAMPLING_SECONDS } from "../../net/wire/arguments.ts";
import { METHODS } from "../../net/methods.ts";
import { summarizeKeyOperation } from "./key-uses.ts";

/**
 * A second with more than 1000 calls is busy. Normally, the first 1000 calls of a second are counted exactly, and the
 * rest are sampled. After a busy second, sampling starts with the first call.
 *
 * In either case, up to 1000 failed calls per second are exempt from sampling.
 */
const CALLS_PER_SECOND_BEFORE_SAMPLING = 1000;
const DEFAULT_CALLS_PER_SAMPLE = 16;
/** How many calls per second to sample if the previous second had more than CALLS_PER_SECOND_BEFORE_SAMPLING calls. */
const TARGET_SAMPLES_PER_SECOND = 200;
/** A call of at least this size is always counted, because counting is cheap compared with serving it. */
const MIN_CALL_BYTES_TO_ALWAYS_COUNT = 32 * 1024;

/** Each second has its own LoadTables. Those of the last 6 seconds keep up to 256 rows per table, and older ones keep fewer. */
const RECENT_LOAD_TABLE_LIMITS = { seconds: 6, rows: 256 };
const MAX_ROWS_IN_OLDER_LOAD_TABLES = 64;

/** If more watches than this are open, their load per key prefix is estimated from a sample of the watches. */
const MAX_WATCHES_COUNTED_EXACTLY = 4000;

export interface LoadAccountingDependencies {
  readonly finishedCallPublisher: FinishedCallPublisher;
  readonly clock: Pick<Clock, "setTimer">;
  /** Returns the wall-clock time. Load is counted per wall-clock second, so that all members report on the same period. */
  readonly nowEpochMs: () => number;
  /** Returns an integer from `min` to `max`. */
  readonly randomInt: (min: number, max: number) => number;
}

interface PerSecondBucket {
  readonly epochSecond: number;
  readonly tables: LoadTables;
  isAddedToMinuteTotals: boolean;
}

export class LoadAccounting {
  readonly #dependencies: LoadAccountingDependencies;
  readonly #createdAtEpochMs: number;
  #perSecondBuckets: readonly PerSecondBucket[] = [];
  /** null until a call is counted in the current second. */
  #loadTablesForThisSecond: LoadTables | null = null;
  #endOfSecondTimer: Timer | null = null;
  #callsUntilSamplingStarts = CALLS_PER_SECOND_BEFORE_SAMPLING;
  #failedCallsUntilSamplingStarts = CALLS_PER_SECOND_BEFORE_SAMPLING;
  #callsThisSecond = 0;
  #sampleOneInEveryNCalls = DEFAULT_CALLS_PER_SAMPLE;
  #callsUntilNextSample = 1;

  constructor(parts: LoadAccountingDependencies) {
    this.#dependencies = parts;
    this.#createdAtEpochMs = parts.nowEpochMs();
    parts.finishedCallPublisher.addListener((finished) => this.#sampleCall(finished));
  }

  /**
   * Returns the load of calls and open watches. The period is the current partial second plus `seconds` whole seconds
   * before it.
   */
  recentLoad(seconds: number): LoadWindow {
    const nowMs = this.#dependencies.nowEpochMs();
    const now = Math.floor(nowMs / 1000);
    const tables = new LoadTables();
    for (const second of this.#perSecondBuckets)
      if (second.epochSecond >= now - seconds && second.epochSecond <= now) tables.addAll(second.tables);
    const sinceMs = Math.max(
      1000 * (now - seconds),
      this.#createdAtEpochMs <= nowMs ? this.#createdAtEpochMs : 0,
    );
    const windowMs = Math.max(1, Math.round(nowMs - sinceMs));
    this.addOpenWatchLoad(tables, windowMs);
    return { windowMs, tables };
  }

  /**
   * Adds to `tables` the load of each finished second that no earlier call has collected. If `isLast` is true, the
   * current second is added too.
   */
  collectNewLoadInto(tables: LoadTables, isLast: boolean): void {
    for (const second of this.#perSecondBuckets) {
      if (second.isAddedToMinuteTotals || (second.tables === this.#loadTablesForThisSecond && !isLast))
        continue;
      tables.addAll(second.tables);
      second.isAddedToMinuteTotals = true;
    }
  }

  stop(): void {
    this.#endOfSecondTimer?.cancel();
    // Calls can still finish after `stop()`, and would start a new timer if this field were null. Dummy tables prevent
    // that.
    this.#loadTablesForThisSecond = new LoadTables();
  }

  #sampleCall(finished: FinishedCall): void {
    this.#callsThisSecond += 1;
    if (this.#callsUntilSamplingStarts > 0) this.#callsUntilSamplingStarts -= 1;
    else if (finished.hasFailed && this.#failedCallsUntilSamplingStarts > 0)
      this.#failedCallsUntilSamplingStarts -= 1;
    else if (
      finished.bytesIn + finished.bytesOut < MIN_CALL_BYTES_TO_ALWAYS_COUNT &&
      finished.call.record.timesYieldedToOtherCalls === 0
    ) {
      this.#callsUntilNextSample -= 1;
      if (this.#callsUntilNextSample > 0) return;
      // Randomise the sampling interval: a fixed one could always miss one of several alternating clients.
      this.#callsUntilNextSample = this.#dependencies.randomInt(1, 2 * this.#sampleOneInEveryNCalls - 1);
      return this.#recordCall(finished, this.#sampleOneInEveryNCalls);
    }
    this.#recordCall(finished, 1);
  }

  #recordCall(finished: FinishedCall, times: number): void {
    const tables = this.#loadTablesForThisSecond ?? this.#startCountingLoadForThisSecond();
    const { methodPath } = finished;
    const rpc = METHODS.get(methodPath);
    if (rpc?.isOmittedFromClientLoad) return;
    const uses = finished.keyOperations();
    const load = loadOfCall(finished, uses);
    const example = {
      method: rpc?.name ?? methodPath.slice(methodPath.lastIndexOf("/") + 1),
      key: uses[0]?.key ?? "",
    };
    tables.addLoadOfClient(finished.client(), example, load, times);
    for (const [prefix, share] of splitLoadByKeyPrefix(load, uses)) tables.prefixes.add(prefix, share, times);
    if (this.#callsUntilSamplingStarts === 0) tables.total.isEstimate = true;
  }

  #startCountingLoadForThisSecond(): LoadTables {
    const nowMs = this.#dependencies.nowEpochMs();
    const number = Math.floor(nowMs / 1000);
    const past = this.#perSecondBuckets.filter(
      (each) => each.epochSecond >= number - TOP_COMMAND_MAX_SAMPLING_SECONDS && each.epochSecond <= number,
    );
    // `#endOfSecondTimer` can fire before the wall-clock second is over. That second already has a bucket, so reuse it.
    const last = past.at(-1);
    const second = last?.epochSecond === number && !last.isAddedToMinuteTotals ? past.pop() : undefined;
    for (const each of past)
      each.tables.shrink(
        each.epochSecond >= number - RECENT_LOAD_TABLE_LIMITS.seconds
          ? RECENT_LOAD_TABLE_LIMITS.rows
          : MAX_ROWS_IN_OLDER_LOAD_TABLES,
      );
    const tables = second?.tables ?? new LoadTables();
    this.#perSecondBuckets = [...past, { epochSecond: number, tables, isAddedToMinuteTotals: false }];
    this.#loadTablesForThisSecond = tables;
    this.#endOfSecondTimer = this.#dependencies.clock.setTimer(1000 - (nowMs % 1000), () =>
      this.#finishCountingLoadForThisSecond(),
    );
    return tables;
  }

  #finishCountingLoadForThisSecond(): void {
    const isBusy = this.#callsThisSecond > CALLS_PER_SECOND_BEFORE_SAMPLING;
    this.#sampleOneInEveryNCalls = isBusy
      ? Math.ceil(this.#callsThisSecond / TARGET_SAMPLES_PER_SECOND)
      : DEFAULT_CALLS_PER_SAMPLE;
    this.#callsUntilSamplingStarts = isBusy ? 0 : CALLS_PER_SECOND_BEFORE_SAMPLING;
    this.#failedCallsUntilSamplingStarts = CALLS_PER_SECOND_BEFORE_SAMPLING;
    this.#callsThisSecond = 0;
    this.#loadTablesForThisSecond = null;
    // Sampling stops only when `#endOfSecondTimer` ends a quiet second. Normally the first counted call starts that
    // timer. Start it now, so that sampling stops even if no call arrives.
    if (isBusy) this.#startCountingLoadForThisSecond();
  }

  addOpenWatchLoad(tables: LoadTables, windowMs: number): void {
    const { finishedCallPublisher } = this.#dependencies;
    const count = finishedCallPublisher.watchStreams
      .values()
      .reduce((sum, { watches }) => sum + watches.size, 0);
    const stride = Math.ceil(count / MAX_WATCHES_COUNTED_EXACTLY);
    const [inStep, lagging] = [0, 1].map((laggingWatches) =>
      Object.assign(new LoadCounters(), {
        watches: 1,
        laggingWatches,
        cost: (COST_WEIGHTS.watch * windowMs) / 1000,
      }),
    ) as [LoadCounters, LoadCounters];
    let seen = 0;
    for (const { call, watches } of finishedCallPublisher.watchStreams) {
      const load = new LoadCounters();
      let key = "";
      for (const { range, isLagging } of watches.values()) {
        const one = isLagging ? lagging : inStep;
        load.add(one);
        if (seen++ % stride !== 0) continue;
        key = accessedKeyPrefix(summarizeKeyOperation("watch", range));
        tables.prefixes.add(key, one, stride);
      }
      if (load.watches > 0)
        tables.addLoadOfClient(finishedCallPublisher.clientOf(call), { method: "Watch", key }, load, 1);
    }
    tables.prefixes.hasMergedRows ||= stride > 1;
  }
}

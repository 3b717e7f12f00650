/**
 * Counts the load from this member's clients, in one set of tables per recent second. The counts are not replicated.
 *
 * Busy seconds are sampled. Example: after a second with 10,000 calls, about 1 small call in 50 is counted, with weight
 * 50.
 */
import type { Clock, Timer } from "../../base/clock.ts";
import { COST, loadOfCall, keyPrefixOfUse, loadByPrefix } from "./call-cost.ts";
import { LoadCounters } from "./load-counters.ts";
import type { FinishedCall, FinishedCalls } from "./finished-calls.ts";
import { LoadTables, type LoadWindow } from "./load-tables.ts";
import { MAX_TOP_SECONDS } from "../../net/wire/arguments.ts";
import { METHODS } from "../../net/methods.ts";
import { keyUse } from "./key-uses.ts";

/** This many calls per second, and as many failures, are counted exactly. The rest are sampled at random. */
const EXACT_CALLS = 1000;
const SAMPLE_ONE_IN = 16;
/** The target sample size for a second that follows one with more than EXACT_CALLS calls. */
const TARGET_SAMPLES_PER_SECOND = 200;
/** A call of at least this size is always counted, because counting is cheap compared with serving it. */
const LARGE_BYTES = 32 * 1024;

/** The load tables of the last `seconds` seconds keep up to `rows` rows each. Older tables are cut to OLD_ROWS. */
const RECENT_TABLE_LIMITS = { seconds: 6, rows: 256 };
const OLD_ROWS = 64;

/** With more open watches than this, their prefixes are sampled. */
const EXACT_WATCHES = 4000;

export interface AccountingParts {
  readonly calls: FinishedCalls;
  readonly clock: Pick<Clock, "setTimer">;
  /** Returns the wall-clock time. Seconds are aligned to it, so that all members report the same window. */
  readonly timeOfDay: () => number;
  /** Returns an integer from `min` to `max`. */
  readonly randomInt: (min: number, max: number) => number;
}

interface SecondBucket {
  readonly number: number;
  readonly tables: LoadTables;
  isCollected: boolean;
}

export class Accounting {
  readonly #parts: AccountingParts;
  readonly #startMs: number;
  #seconds: readonly SecondBucket[] = [];
  /** The tables of the current second, or null before its first call. */
  #current: LoadTables | null = null;
  #timer: Timer | null = null;
  #exactCallsLeft = EXACT_CALLS;
  #exactFailuresLeft = EXACT_CALLS;
  #callsThisSecond = 0;
  #sampleOneIn = SAMPLE_ONE_IN;
  #callsUntilSample = 1;

  constructor(parts: AccountingParts) {
    this.#parts = parts;
    this.#startMs = parts.timeOfDay();
    parts.calls.listen((finished) => this.#sample(finished));
  }

  /** Returns the load of the last `seconds` whole seconds and the current one, including open watches. */
  read(seconds: number): LoadWindow {
    const nowMs = this.#parts.timeOfDay();
    const now = Math.floor(nowMs / 1000);
    const tables = new LoadTables();
    for (const second of this.#seconds)
      if (second.number >= now - seconds && second.number <= now) tables.addAll(second.tables);
    const sinceMs = Math.max(1000 * (now - seconds), this.#startMs <= nowMs ? this.#startMs : 0);
    const windowMs = Math.max(1, Math.round(nowMs - sinceMs));
    this.addWatches(tables, windowMs);
    return { windowMs, tables };
  }

  /** Adds the load of all finished seconds not yet collected to `tables`. With `isLast`, also adds the current second. */
  collect(tables: LoadTables, isLast: boolean): void {
    for (const second of this.#seconds) {
      if (second.isCollected || (second.tables === this.#current && !isLast)) continue;
      tables.addAll(second.tables);
      second.isCollected = true;
    }
  }

  stop(): void {
    this.#timer?.cancel();
    // Give calls that end after the stop a dummy table, so that they start no new timer.
    this.#current = new LoadTables();
  }

  #sample(finished: FinishedCall): void {
    this.#callsThisSecond += 1;
    if (this.#exactCallsLeft > 0) this.#exactCallsLeft -= 1;
    else if (finished.hasFailed && this.#exactFailuresLeft > 0) this.#exactFailuresLeft -= 1;
    else if (finished.bytesIn + finished.bytesOut < LARGE_BYTES && finished.call.record.steps === 0) {
      this.#callsUntilSample -= 1;
      if (this.#callsUntilSample > 0) return;
      // Randomise the sampling interval: a fixed one could always miss one of several alternating clients.
      this.#callsUntilSample = this.#parts.randomInt(1, 2 * this.#sampleOneIn - 1);
      return this.#count(finished, this.#sampleOneIn);
    }
    this.#count(finished, 1);
  }

  #count(finished: FinishedCall, times: number): void {
    const tables = this.#current ?? this.#beginSecond();
    const { path } = finished;
    const rpc = METHODS.get(path);
    if (rpc?.uncounted) return;
    const uses = finished.uses();
    const load = loadOfCall(finished, uses);
    const example = { method: rpc?.name ?? path.slice(path.lastIndexOf("/") + 1), key: uses[0]?.key ?? "" };
    tables.addClient(finished.client(), example, load, times);
    for (const [prefix, share] of loadByPrefix(load, uses)) tables.prefixes.add(prefix, share, times);
    if (this.#exactCallsLeft === 0) tables.total.isEstimate = true;
  }

  #beginSecond(): LoadTables {
    const nowMs = this.#parts.timeOfDay();
    const number = Math.floor(nowMs / 1000);
    const past = this.#seconds.filter(
      (each) => each.number >= number - MAX_TOP_SECONDS && each.number <= number,
    );
    // Reuse the last tables if the timer fired early and their second has not ended.
    const last = past.at(-1);
    const second = last?.number === number && !last.isCollected ? past.pop() : undefined;
    for (const each of past)
      each.tables.shrink(
        each.number >= number - RECENT_TABLE_LIMITS.seconds ? RECENT_TABLE_LIMITS.rows : OLD_ROWS,
      );
    const tables = second?.tables ?? new LoadTables();
    this.#seconds = [...past, { number, tables, isCollected: false }];
    this.#current = tables;
    this.#timer = this.#parts.clock.setTimer(1000 - (nowMs % 1000), () => this.#endSecond());
    return tables;
  }

  #endSecond(): void {
    const isBusy = this.#callsThisSecond > EXACT_CALLS;
    this.#sampleOneIn = isBusy ? Math.ceil(this.#callsThisSecond / TARGET_SAMPLES_PER_SECOND) : SAMPLE_ONE_IN;
    this.#exactCallsLeft = isBusy ? 0 : EXACT_CALLS;
    this.#exactFailuresLeft = EXACT_CALLS;
    this.#callsThisSecond = 0;
    this.#current = null;
    // Begin the next second now, so that its timer switches sampling off even if no call arrives.
    if (isBusy) this.#beginSecond();
  }

  addWatches(tables: LoadTables, windowMs: number): void {
    const { calls } = this.#parts;
    const count = calls.watchStreams.values().reduce((sum, { watches }) => sum + watches.size, 0);
    const stride = Math.ceil(count / EXACT_WATCHES);
    const [inStep, lagging] = [0, 1].map((laggingWatches) =>
      Object.assign(new LoadCounters(), { watches: 1, laggingWatches, cost: (COST.watch * windowMs) / 1000 }),
    ) as [LoadCounters, LoadCounters];
    let seen = 0;
    for (const { call, watches } of calls.watchStreams) {
      const load = new LoadCounters();
      let key = "";
      for (const { range, isLagging } of watches.values()) {
        const one = isLagging ? lagging : inStep;
        load.add(one);
        if (seen++ % stride !== 0) continue;
        key = keyPrefixOfUse(keyUse("watch", range));
        tables.prefixes.add(key, one, stride);
      }
      if (load.watches > 0) tables.addClient(calls.clientOf(call), { method: "Watch", key }, load, 1);
    }
    tables.prefixes.isEstimate ||= stride > 1;
  }
}

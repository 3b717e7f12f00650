/** Periodically samples a member's existing counters, so that the dashboard and `raftkv top --at` can show past load. */
import type { Histogram } from "../../base/observability/metrics.ts";
import type { Timer } from "../../base/clock.ts";
import { MINUTE_MS } from "../../base/time.ts";
import type { SeriesPoint } from "../../net/wire/wire.ts";
import type { Accounting } from "../load/accounting.ts";
import { LoadTables } from "../load/load-tables.ts";
import type { CallTotals } from "../metrics/call-metrics.ts";
import {
  RECENT_MS,
  STEP_MS,
  mergeByInterval,
  mergePoints,
  splitIntoSteps,
  startOf,
  stepFor,
} from "./points.ts";
import { SavedMinutes, type SavedMinutesParts } from "./saved-minutes.ts";

/** The delay between the end of a sampling interval and its sample, which lets the load accounting close its last second. */
const DELAY_MS = 10;
/**
 * The longest duration of a sampling interval. A longer one means that the process was paused, and leaves a gap in the
 * series.
 */
const MAX_STEP_MS = 2 * STEP_MS;

/** A reading of the member's cumulative counters and its current memory and store size. The histograms are copies. */
export interface CounterReading
  extends CallTotals, Pick<SeriesPoint, "cpuUs" | "memoryBytes" | "storeBytes"> {
  readonly fsyncs: Histogram;
}

export interface SeriesParts extends SavedMinutesParts {
  readonly timeOfDay: () => number;
  readonly measure: () => CounterReading;
  /** The member's load accounting, or null if it is disabled. */
  readonly accounting: Pick<Accounting, "collect" | "addWatches"> | null;
}

interface Sample extends CounterReading {
  readonly timeMs: number;
  readonly monotonicMs: number;
}

export class SeriesRecorder {
  readonly minutes: SavedMinutes;
  readonly #parts: SeriesParts;
  /** The recent samples, each with the start time of the per-minute record that includes it. */
  readonly #recent: { readonly step: SeriesPoint; readonly minuteMs: number }[] = [];
  #minute: SeriesPoint | undefined;
  #tables = new LoadTables();
  #step: { readonly start: Sample; readonly timer: Timer } | null = null;

  constructor(parts: SeriesParts) {
    this.#parts = parts;
    this.minutes = new SavedMinutes(parts);
  }

  start(): void {
    this.#beginStep(this.#sample());
  }

  /** Takes a final sample. Resolves when it is saved, or saving has timed out. */
  stop(): Promise<void> {
    if (this.#step !== null) {
      this.#step.timer.cancel();
      this.#record(this.#step.start, this.#sample(), true);
      this.#step = null;
    }
    return this.minutes.close();
  }

  /** Returns the points of the last `rangeMs`, the oldest first. */
  read(rangeMs: number): { readonly nowMs: number; readonly points: readonly SeriesPoint[] } {
    const [nowMs, stepMs] = [Math.floor(this.#parts.timeOfDay()), stepFor(rangeMs)];
    const sinceMs = startOf(nowMs - rangeMs, stepMs);
    const minutes = this.minutes
      .points()
      .filter(({ timeMs }) => timeMs >= sinceMs - MINUTE_MS && timeMs <= nowMs);
    const steps = mergeByInterval(stepMs === STEP_MS ? this.#stepsOf(minutes) : minutes, stepMs);
    const points = [...steps.values()].filter(({ timeMs }) => timeMs >= sinceMs && timeMs <= nowMs);
    return { nowMs, points: points.toSorted((a, b) => a.timeMs - b.timeMs) };
  }

  /** Returns points at STEP_MS resolution. Only whole minutes survive a restart, so those are spread evenly. */
  #stepsOf(minutes: readonly SeriesPoint[]): readonly SeriesPoint[] {
    const recentMinutes = new Set(this.#recent.map(({ minuteMs }) => minuteMs));
    const earlier = minutes.filter(({ timeMs }) => !recentMinutes.has(timeMs));
    return [...earlier, ...this.#recent.map(({ step }) => step)].flatMap(splitIntoSteps);
  }

  #sample(): Sample {
    const { measure, timeOfDay, clock } = this.#parts;
    return { ...measure(), timeMs: Math.floor(timeOfDay()), monotonicMs: clock.nowMs() };
  }

  #beginStep(start: Sample): void {
    const endMs = startOf(start.timeMs, STEP_MS) + STEP_MS;
    const timer = this.#parts.clock.setTimer(endMs + DELAY_MS - start.timeMs, () => {
      const end = this.#sample();
      this.#record(start, end, false);
      this.#beginStep(end);
    });
    this.#step = { start, timer };
  }

  #record(start: Sample, end: Sample, isLast: boolean): void {
    const step = pointBetween(start, end);
    const costBefore = this.#tables.total.cost;
    this.#minute = mergePoints(this.#minute, step);
    this.#recent.push({ step, minuteMs: this.#minute.timeMs });
    if (this.#recent.length > RECENT_MS / STEP_MS + 1) this.#recent.shift();
    this.minutes.put(this.#minute, this.#collectLoad(this.#minute.durationMs, isLast));
    // A record must cover a continuous period, so a process pause or a clock jump ends it.
    const isInterrupted = Math.abs(end.timeMs - start.timeMs - step.durationMs) > STEP_MS / 2;
    const isComplete =
      isLast || isInterrupted || startOf(start.timeMs, MINUTE_MS) !== startOf(end.timeMs, MINUTE_MS);
    // Save after every sample with activity, because the load just before a crash matters most. An idle member saves
    // once a minute.
    const isBusy = step.calls + step.fsyncs > 0 || this.#tables.total.cost > costBefore;
    if (isComplete || isBusy) this.minutes.saveLast();
    if (isComplete) [this.#minute, this.#tables] = [undefined, new LoadTables()];
  }

  /** Returns a copy of the minute's tables, with the watches that are open. */
  #collectLoad(durationMs: number, isLast: boolean): LoadTables | null {
    const { accounting } = this.#parts;
    if (accounting === null) return null;
    accounting.collect(this.#tables, isLast);
    const tables = new LoadTables();
    tables.addAll(this.#tables);
    accounting.addWatches(tables, durationMs);
    return tables;
  }
}

function pointBetween(start: Sample, end: Sample): SeriesPoint {
  const elapsedMs = Math.max(1, Math.round(end.monotonicMs - start.monotonicMs));
  const durationMs = Math.min(MAX_STEP_MS, elapsedMs);
  const [latency, fsyncs] = [end.latency.since(start.latency), end.fsyncs.since(start.fsyncs)];
  return {
    timeMs: start.timeMs,
    durationMs,
    calls: end.calls - start.calls,
    reads: end.reads - start.reads,
    writes: end.writes - start.writes,
    errors: end.errors - start.errors,
    timedCalls: latency.count,
    latencySumUs: latency.sumUs,
    latencyP99Us: latency.p99Us,
    fsyncs: fsyncs.count,
    fsyncSumUs: fsyncs.sumUs,
    fsyncP99Us: fsyncs.p99Us,
    cpuUs: Math.round(((end.cpuUs - start.cpuUs) * durationMs) / elapsedMs),
    memoryBytes: end.memoryBytes,
    storeBytes: end.storeBytes,
  };
}

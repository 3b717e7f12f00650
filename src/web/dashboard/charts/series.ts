/** Turns the members' metric time series into the lines of charts. */
import { formatSize } from "../../../base/config/amounts.ts";
import type { MemberSeries, SeriesPoint, SeriesReply } from "../../../net/wire/wire.ts";
import { formatRate } from "../format.ts";
import { memberName } from "../../../health/naming.ts";
import { intervalsWithoutLeaderData, missingMembersRanUntilMs, type MemberEvent } from "./missing-data.ts";
import { formatCompactNumber, formatDuration } from "../../../base/format.ts";

/**
 * Charts end this long before the present. Each member takes a sample only every 5 seconds, so a cluster-wide sum of
 * newer data would be incomplete.
 */
const CHART_LAG_BEHIND_NOW_MS = 6000;

const REFRESHES_PER_SHOWN_TIME = 60;
const REFRESH_PAUSE_MS = { min: 5000, max: 60_000 };

export interface ChartLine {
  readonly label: string;
  /** One value per time step; null where nothing was measured. */
  readonly values: readonly (number | null)[];
}

/** Computes a chart value from the points of one time step. There is always at least one point. */
type PointAggregator = (points: readonly SeriesPoint[]) => number | null;

export interface ChartData {
  readonly members: readonly MemberSeries[];
  readonly times: readonly number[];
  readonly stepMs: number;
  /** The oldest first. */
  readonly events: readonly MemberEvent[];
}

export interface ChartDefinition {
  readonly description: string;
  readonly format: (value: number) => string;
  /** Whether the y axis is logarithmic, so that spikes do not flatten all other values. */
  readonly isLogarithmic?: boolean;
  readonly linesOf: (data: ChartData) => readonly ChartLine[];
}

export const CHARTS: Readonly<Record<string, ChartDefinition>> = {
  Throughput: {
    description: "Successful calls of the cluster",
    format: formatRate,
    linesOf: clusterWideLines({ Writes: perSecondAggregator("writes"), Reads: perSecondAggregator("reads") }),
  },
  Latency: {
    description: "Reads and writes, also failed ones",
    format: formatDuration,
    isLogarithmic: true,
    linesOf: clusterWideLines({
      Mean: meanLatencyMs,
      "Highest p99": maxLatencyAggregator("latencyP99Us", "timedCalls"),
    }),
  },
  Errors: {
    description: "Calls that have failed",
    format: formatRate,
    linesOf: perMemberLines(perSecondAggregator("errors")),
  },
  Fsync: {
    description: "Highest p99 of syncing the log",
    format: formatDuration,
    isLogarithmic: true,
    linesOf: perMemberLines(maxLatencyAggregator("fsyncP99Us", "fsyncs")),
  },
  Calls: {
    description: "All calls of clients",
    format: formatRate,
    linesOf: perMemberLines(perSecondAggregator("calls")),
  },
  CPU: {
    description: "100 % is one core",
    format: (percent) => `${formatCompactNumber(percent)} %`,
    linesOf: perMemberLines((points) => sum(points, "cpuUs") / sum(points, "durationMs") / 10),
  },
  Memory: {
    description: "Used by the member's process",
    format: formatSize,
    linesOf: perMemberLines((points) => sum(points, "memoryBytes")),
  },
  Size: {
    description: "Keys, values and their history",
    format: formatSize,
    linesOf: perMemberLines((points) => sum(points, "storeBytes")),
  },
};

/** Returns the titles of the charts that have something to say about the calls of clients. */
export function leadingChartTitles(members: readonly MemberSeries[]): readonly string[] {
  const points = members.flatMap((member) => member.points);
  const hasErrors = sum(points, "errors") > 0;
  const mayHaveCalls =
    hasErrors || sum(points, "timedCalls") > 0 || members.some(({ error }) => error !== "");
  return [...(mayHaveCalls ? ["Throughput", "Latency"] : []), ...(hasErrors ? ["Errors"] : [])];
}

/**
 * Returns the start time of every interval of `stepMs` in the last `seconds`, including intervals without data, except
 * those before the first point. There are at least two.
 */
export function intervalStartTimes(
  { nowMs, stepMs, members }: SeriesReply,
  seconds: number,
): readonly number[] {
  const last = Math.floor((nowMs - CHART_LAG_BEHIND_NOW_MS) / stepMs);
  const firstPointMs = Math.min(...members.map(({ points }) => points[0]?.timeMs ?? Infinity));
  const first = Math.min(last - 1, Math.ceil(Math.max(nowMs - 1000 * seconds, firstPointMs) / stepMs));
  return Array.from({ length: last - first + 1 }, (_, step) => (first + step) * stepMs);
}

/**
 * Returns the pause between refreshes of charts that show `shownMs`. It grows with that time, because each refresh
 * fetches all of it from all members. A young cluster has little to show, whatever range is selected.
 */
export function refreshPauseMs(shownMs: number): number {
  return Math.min(REFRESH_PAUSE_MS.max, Math.max(REFRESH_PAUSE_MS.min, shownMs / REFRESHES_PER_SHOWN_TIME));
}

/**
 * The lines have a gap where the leader's metrics are missing. Without those of a follower, they show what the others
 * have served. If that is nothing, it is a gap too, because all clients may have used that follower.
 */
function clusterWideLines(measures: Readonly<Record<string, PointAggregator>>): ChartDefinition["linesOf"] {
  return ({ members, times, stepMs, events }) => {
    const unknown = intervalsWithoutLeaderData(members, times, stepMs, events);
    const incompleteUntilMs = missingMembersRanUntilMs(members, events);
    const all = members.flatMap(({ points }) => points).filter(({ timeMs }) => !unknown.has(timeMs));
    return Object.entries(measures).map(([label, measure]) => ({
      label,
      values: aggregatePerInterval(all, times, measure).map((value, step) =>
        value === 0 && (times[step] ?? 0) < incompleteUntilMs ? null : value,
      ),
    }));
  };
}

function perMemberLines(measure: PointAggregator): ChartDefinition["linesOf"] {
  return ({ members, times }) =>
    members.map(({ id, points }) => ({
      label: memberName(members, id),
      values: aggregatePerInterval(points, times, measure),
    }));
}

function aggregatePerInterval(
  points: readonly SeriesPoint[],
  times: readonly number[],
  measure: PointAggregator,
): ChartLine["values"] {
  const steps = Map.groupBy(points, ({ timeMs }) => timeMs);
  return times.map((timeMs) => {
    const step = steps.get(timeMs);
    return step === undefined ? null : measure(step);
  });
}

function sum(points: readonly SeriesPoint[], field: keyof SeriesPoint): number {
  return points.reduce((total, point) => total + point[field], 0);
}

/**
 * Computes a rate per second as the members' total count divided by their longest sample duration.
 *
 * Summing the members' own rates would be wrong if a member's sample covers only part of the interval. Suppose that a
 * client sends 100 calls/s to member A, which stops halfway, and then to B. A reports 100/s for its half, and B reports
 * 50/s for the whole interval, which would add up to 150/s.
 */
function perSecondAggregator(field: keyof SeriesPoint): PointAggregator {
  return (points) => (1000 * sum(points, field)) / Math.max(...points.map(({ durationMs }) => durationMs));
}

function meanLatencyMs(points: readonly SeriesPoint[]): number | null {
  const calls = sum(points, "timedCalls");
  return calls === 0 ? null : sum(points, "latencySumUs") / calls / 1000;
}

function maxLatencyAggregator(field: keyof SeriesPoint, count: keyof SeriesPoint): PointAggregator {
  return (points) =>
    sum(points, count) === 0 ? null : Math.max(...points.map((point) => point[field])) / 1000;
}

/** The result of a benchmark, for people and as JSON. */
import type { RecordableHistogram } from "node:perf_hooks";
import type { BenchResult } from "./run.ts";

/** A process that uses more of its core than this may be what limits the throughput. */
const BUSY_SHARE = 0.9;

const PERCENTILES = [50, 90, 99, 99.9] as const;

export function benchText(result: BenchResult): string {
  const { seconds, answered, puts, gets, errors, elections, cpuShare } = result;
  const busy = cpuShare > BUSY_SHARE ? ": it may be the limit, run several benchmarks at once" : "";
  return [
    `throughput  ${whole(perSecond(result))} /s: ${whole(answered)} calls in ${seconds.toFixed(1)} s`,
    ...[...errors].map(([code, { count, example }]) => `errors      ${whole(count)} × ${code}: ${example}`),
    `elections   ${elections ?? "unknown: no server answers"}`,
    `this client ${Math.round(cpuShare * 100)} % of a core${busy}`,
    "",
    latencyRow("latency", ["calls", "mean", ...PERCENTILES.map((percentile) => `p${percentile}`), "max"]),
    ...latencyRows("puts", puts),
    ...latencyRows("gets", gets),
  ].join("\n");
}

export function benchJson(result: BenchResult, askedPerSecond: number | null): object {
  const { seconds, answered, puts, gets, errors, elections, cpuShare, longestLagMs, unsent } = result;
  return {
    seconds,
    answered,
    perSecond: perSecond(result),
    errors: Object.fromEntries(errors),
    elections,
    cpuShare,
    puts: latencyJson(puts),
    gets: latencyJson(gets),
    // The names of release d319305.
    operations: {
      answered: result.all.count,
      failed: [...errors.values()].reduce((sum, { count }) => sum + count, 0),
      puts: puts.count,
      gets: gets.count,
    },
    answeredMeanwhile: answered,
    generatorCpuShare: cpuShare,
    latency: {
      all: oldLatencyJson(result.all),
      puts: oldLatencyJson(puts),
      gets: oldLatencyJson(gets),
    },
    rate:
      askedPerSecond === null
        ? null
        : { askedPerSecond, achievedPerSecond: perSecond(result), longestLagMs, unsent },
    found: gets.count === 0 ? null : result.found / gets.count,
    unanswered: result.unanswered,
  };
}

function perSecond({ answered, seconds }: BenchResult): number {
  return seconds === 0 ? 0 : answered / seconds;
}

function latencyRows(label: string, histogram: RecordableHistogram): readonly string[] {
  if (histogram.count === 0) return [];
  const { count, mean, max } = histogram;
  const times = [mean, ...PERCENTILES.map((percentile) => histogram.percentile(percentile)), max];
  return [latencyRow(label, [whole(count), ...times.map(milliseconds)])];
}

function latencyRow(label: string, cells: readonly string[]): string {
  return label.padEnd(8) + cells.map((cell) => cell.padStart(12)).join("");
}

/** null: nothing was measured. Times are in microseconds. */
function latencyJson(histogram: RecordableHistogram, suffix = ""): object | null {
  if (histogram.count === 0) return null;
  const { count, mean, max } = histogram;
  const [p50, p90, p99, p999] = PERCENTILES.map((percentile) => histogram.percentile(percentile));
  const times = Object.entries({ mean, p50, p90, p99, p999, max });
  return { count, ...Object.fromEntries(times.map(([name, us]) => [name + suffix, us])) };
}

function oldLatencyJson(histogram: RecordableHistogram): object | null {
  const times = latencyJson(histogram, "Us");
  // Listing the buckets takes time, so it waits until the JSON is printed.
  return times && { ...times, buckets: { toJSON: () => bucketsOf(histogram) } };
}

/** Returns the buckets that hold something, 128 to each doubling. A histogram tells only the latency at a rank. */
function bucketsOf(histogram: RecordableHistogram): readonly object[] {
  const total = histogram.count;
  const bucketAt = (rank: number): number => {
    const us = histogram.percentile(100 * (rank / total));
    const width = 2 ** Math.max(0, Math.floor(Math.log2(us)) - 7);
    return us - (us % width) + width - 1;
  };
  const buckets: object[] = [];
  for (let first = 1; first <= total;) {
    const upToUs = bucketAt(first);
    let last = first;
    for (let step = 1; step >= 1;) {
      const isInside = last + step <= total && bucketAt(last + step) === upToUs;
      if (isInside) last += step;
      step = isInside ? step * 2 : step / 2;
    }
    buckets.push({ upToUs, count: last - first + 1 });
    first = last + 1;
  }
  return buckets;
}

function milliseconds(us: number): string {
  return `${(us / 1000).toFixed(us < 10_000 ? 2 : 1)} ms`;
}

function whole(number: number): string {
  return Math.round(number).toLocaleString("en");
}

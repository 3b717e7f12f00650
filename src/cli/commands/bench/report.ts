/** Formats the result of a benchmark as text or JSON. */
import type { RecordableHistogram } from "node:perf_hooks";
import type { BenchResult } from "./run.ts";
import { formatDuration, formatCount } from "../../../base/format.ts";

/** Above this share of a CPU core, the report warns that the benchmark process itself may limit the throughput. */
const OWN_CPU_SHARE_WARNING_THRESHOLD = 0.9;

const PERCENTILES = [50, 90, 99, 99.9] as const;

export function benchText(result: BenchResult): string {
  const { seconds, answered, putLatenciesUs, getLatenciesUs, errors, elections, cpuShare } = result;
  const busy =
    cpuShare > OWN_CPU_SHARE_WARNING_THRESHOLD ? ": it may be the limit, run several benchmarks at once" : "";
  return [
    `throughput  ${formatCount(successfulCallsPerSecond(result))} /s: ${formatCount(answered)} calls in ${seconds.toFixed(1)} s`,
    ...[...errors].map(
      ([code, { count, example }]) => `errors      ${formatCount(count)} × ${code}: ${example}`,
    ),
    `elections   ${elections ?? "unknown: no server answers"}`,
    `this client ${Math.round(cpuShare * 100)} % of a core${busy}`,
    "",
    latencyRow("latency", ["calls", "mean", ...PERCENTILES.map((percentile) => `p${percentile}`), "max"]),
    ...latencyRows("puts", putLatenciesUs),
    ...latencyRows("gets", getLatenciesUs),
  ].join("\n");
}

export function benchJson(result: BenchResult): object {
  const { seconds, answered, putLatenciesUs, getLatenciesUs, errors, elections, cpuShare } = result;
  return {
    seconds,
    answered,
    perSecond: successfulCallsPerSecond(result),
    errors: Object.fromEntries(errors),
    elections,
    cpuShare,
    puts: latencyJson(putLatenciesUs),
    gets: latencyJson(getLatenciesUs),
  };
}

function successfulCallsPerSecond({ answered, seconds }: BenchResult): number {
  return seconds === 0 ? 0 : answered / seconds;
}

function latencyRows(label: string, histogram: RecordableHistogram): readonly string[] {
  if (histogram.count === 0) return [];
  const { count, mean, max } = histogram;
  const times = [mean, ...PERCENTILES.map((percentile) => histogram.percentile(percentile)), max];
  return [latencyRow(label, [formatCount(count), ...times.map((us) => formatDuration(us / 1000))])];
}

function latencyRow(label: string, cells: readonly string[]): string {
  return label.padEnd(8) + cells.map((cell) => cell.padStart(12)).join("");
}

/** Returns the latency statistics in microseconds; null if nothing was measured. */
function latencyJson(histogram: RecordableHistogram): object | null {
  if (histogram.count === 0) return null;
  const { count, mean, max } = histogram;
  const [p50, p90, p99, p999] = PERCENTILES.map((percentile) => histogram.percentile(percentile));
  return { count, mean, p50, p90, p99, p999, max };
}

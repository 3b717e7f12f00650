/** Computes throughput and latency from the frontend's /metrics, as Prometheus would. */

/** How far back the charts go. */
const KEPT_MS = 15 * 60_000;

const READS: ReadonlySet<string> = new Set(["Get", "Range", "RangeStream"]);
const WRITES: ReadonlySet<string> = new Set(["Put", "PutMany", "DeleteRange", "Txn"]);

/** The calls between two polls. */
export interface Sample {
  readonly timeMs: number;
  /** Per second. */
  readonly reads: number;
  readonly writes: number;
  /** null: there was no call. */
  readonly medianMs: number | null;
  readonly p99Ms: number | null;
}

/** The calls since the frontend was started. */
interface Totals {
  readonly timeMs: number;
  readonly reads: number;
  readonly writes: number;
  /** How many calls took at most so many milliseconds, in ascending order. */
  readonly buckets: ReadonlyMap<number, number>;
}

export interface Traffic {
  readonly totals: Totals;
  readonly samples: readonly Sample[];
}

export async function fetchTraffic(last: Traffic | null): Promise<Traffic> {
  const response = await fetch("/metrics");
  if (!response.ok) throw new Error(`/metrics has status ${response.status}`);
  return nextTraffic(last, await response.text(), Date.now());
}

export function nextTraffic(last: Traffic | null, metrics: string, timeMs: number): Traffic {
  const totals = totalsOf(metrics, timeMs);
  if (last === null) return { totals, samples: [] };
  const kept = last.samples.filter((sample) => sample.timeMs > timeMs - KEPT_MS && sample.timeMs < timeMs);
  const seconds = (timeMs - last.totals.timeMs) / 1000;
  const [reads, writes] = [totals.reads - last.totals.reads, totals.writes - last.totals.writes];
  // The frontend was restarted, or the clock was set back.
  if (reads < 0 || writes < 0 || seconds <= 0) return { totals, samples: kept };
  const sample = {
    timeMs,
    reads: reads / seconds,
    writes: writes / seconds,
    medianMs: durationMs(last.totals, totals, 0.5 * (reads + writes)),
    p99Ms: durationMs(last.totals, totals, 0.99 * (reads + writes)),
  };
  return { totals, samples: [...kept, sample] };
}

function totalsOf(metrics: string, timeMs: number): Totals {
  const totals = { timeMs, reads: 0, writes: 0, buckets: new Map<number, number>() };
  for (const [, labels = "", count] of metrics.matchAll(
    /^grpc_server_handling_seconds_bucket\{(.*)\} (\S+)$/gm,
  )) {
    const method = /grpc_method="(\w+)"/.exec(labels)?.[1] ?? "";
    if (!READS.has(method) && !WRITES.has(method)) continue;
    const bound = /\ble="([^"]+)"/.exec(labels)?.[1];
    const ms = Number(bound) * 1000;
    if (bound === "+Inf") totals[READS.has(method) ? "reads" : "writes"] += Number(count);
    else totals.buckets.set(ms, (totals.buckets.get(ms) ?? 0) + Number(count));
  }
  return totals;
}

/** Estimates how long the call at `rank` took, counted from the fastest, by interpolating within its bucket. */
function durationMs(before: Totals, after: Totals, rank: number): number | null {
  if (rank === 0) return null;
  let [lowerMs, below] = [0, 0];
  for (const [upperMs, total] of after.buckets) {
    const count = total - (before.buckets.get(upperMs) ?? 0);
    if (count >= rank) return lowerMs + ((upperMs - lowerMs) * (rank - below)) / (count - below);
    [lowerMs, below] = [upperMs, count];
  }
  return lowerMs;
}

/** The fields of `bench --json` in release 0.0. */
import type { RecordableHistogram } from "node:perf_hooks";
import { latencyJson, successfulCallsPerSecond } from "../commands/bench/report.ts";
import type { BenchResult } from "../commands/bench/run.ts";

export function legacyBenchJsonFields(result: BenchResult, askedPerSecond: number | null): object {
  const { answered, putLatenciesUs, getLatenciesUs, errors, cpuShare, longestLagMs, unsent } = result;
  return {
    operations: {
      answered: result.allLatenciesUs.count,
      failed: [...errors.values()].reduce((sum, { count }) => sum + count, 0),
      puts: putLatenciesUs.count,
      gets: getLatenciesUs.count,
    },
    answeredMeanwhile: answered,
    generatorCpuShare: cpuShare,
    latency: {
      all: legacyLatencyJson(result.allLatenciesUs),
      puts: legacyLatencyJson(putLatenciesUs),
      gets: legacyLatencyJson(getLatenciesUs),
    },
    rate:
      askedPerSecond === null
        ? null
        : { askedPerSecond, achievedPerSecond: successfulCallsPerSecond(result), longestLagMs, unsent },
    found: getLatenciesUs.count === 0 ? null : result.readHitCount / getLatenciesUs.count,
    unanswered: result.inFlightAtInterruption,
  };
}

function legacyLatencyJson(histogram: RecordableHistogram): object | null {
  const times = latencyJson(histogram, "Us");
  // Computing the buckets is slow, so `toJSON` defers that work until the result is printed as JSON.
  return times && { ...times, buckets: { toJSON: () => histogramBuckets(histogram) } };
}

/**
 * Returns the non-empty latency buckets, with 128 buckets per power of two. The histogram exposes only percentiles, so
 * each bucket's count is found by searching for the last sample that falls into it.
 */
function histogramBuckets(histogram: RecordableHistogram): readonly object[] {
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

/** The counters in one row of a load table. The message LoadFigures in raft.proto documents each field. */
import type { LoadFigures } from "../../net/wire/wire.ts";

export class LoadCounters implements LoadFigures {
  cost = 0;
  calls = 0;
  writes = 0;
  events = 0;
  bytesIn = 0;
  bytesOut = 0;
  timeUs = 0;
  errors = 0;
  watches = 0;
  laggingWatches = 0;
  isEstimate = false;

  /** Adds `other`, multiplied by `times`. */
  add(other: LoadFigures, times = 1): this {
    this.cost += times * other.cost;
    this.calls += times * other.calls;
    this.writes += times * other.writes;
    this.events += times * other.events;
    this.bytesIn += times * other.bytesIn;
    this.bytesOut += times * other.bytesOut;
    this.timeUs += times * other.timeUs;
    this.errors += times * other.errors;
    this.watches += times * other.watches;
    this.laggingWatches += times * other.laggingWatches;
    this.isEstimate ||= other.isEstimate;
    return this;
  }
}

export function totalLoadOf(rows: readonly { readonly load: LoadFigures }[]): LoadCounters {
  return rows.reduce((sum, { load }) => sum.add(load), new LoadCounters());
}

/** Rounds all counters, because their protobuf fields are integers. */
export function roundLoadToIntegers(load: LoadFigures, isEstimate: boolean): LoadFigures {
  return {
    cost: Math.round(load.cost),
    calls: Math.round(load.calls),
    writes: Math.round(load.writes),
    events: Math.round(load.events),
    bytesIn: Math.round(load.bytesIn),
    bytesOut: Math.round(load.bytesOut),
    timeUs: Math.round(load.timeUs),
    errors: Math.round(load.errors),
    watches: Math.round(load.watches),
    laggingWatches: Math.round(load.laggingWatches),
    isEstimate: isEstimate || load.isEstimate,
  };
}

/**
 * Returns the `limit` costliest rows, highest first. Up to a quarter of the result is reserved for rows with lagging
 * watches, so that they appear even if their cost is low.
 */
export function costliestRows<R extends { readonly load: LoadFigures }>(
  rows: readonly R[],
  limit: number,
): R[] {
  const sorted = rows.toSorted((a, b) => b.load.cost - a.load.cost);
  const lagging = new Set(sorted.filter(({ load }) => load.laggingWatches > 0).slice(0, limit >> 2));
  let free = limit - lagging.size;
  return sorted.filter((row) => lagging.has(row) || free-- > 0);
}

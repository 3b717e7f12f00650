/**
 * The user selects the time range of the charts, and can also select one minute to inspect its load. Both choices are
 * kept in the URL, so that a view can be shared.
 */
import { MINUTE_MS } from "../../../base/time.ts";

/** The selectable time ranges, with their lengths in seconds. */
export const CHART_RANGE_SECONDS: ReadonlyMap<string, number> = new Map([
  ["5m", 300],
  ["15m", 900],
  ["1h", 3600],
  ["6h", 21_600],
  ["24h", 86_400],
]);

export interface ChartPeriod {
  readonly timeRangeLabel: string;
  /** The start of the selected minute, or null to show the present. */
  readonly selectedMinuteStartMs: number | null;
}

export function periodFromUrlHash(hash: string): ChartPeriod {
  const query = new URLSearchParams(hash.split("?")[1]);
  const range = query.get("range") ?? "";
  const atMs = Date.parse(query.get("at") ?? "");
  return {
    timeRangeLabel: CHART_RANGE_SECONDS.has(range) ? range : "15m",
    selectedMinuteStartMs: atMs > 0 ? atMs - (atMs % MINUTE_MS) : null,
  };
}

export function periodToUrlQuery({ timeRangeLabel, selectedMinuteStartMs }: ChartPeriod): string {
  return `?range=${timeRangeLabel}${selectedMinuteStartMs === null ? "" : `&at=${new Date(selectedMinuteStartMs).toISOString().slice(0, -8)}Z`}`;
}

export function setChartPeriodInUrl(change: Partial<ChartPeriod>): void {
  const view = location.hash.split("?")[0] || "#cluster";
  location.replace(view + periodToUrlQuery({ ...periodFromUrlHash(location.hash), ...change }));
}

/** The time range of the charts and the selected minute. Both are kept in the URL, so that a view can be shared. */
import { MINUTE_MS } from "../../../base/time.ts";

/** The selectable time ranges, with their lengths in seconds. */
export const CHART_RANGE_SECONDS: ReadonlyMap<string, number> = new Map([
  ["5m", 300],
  ["15m", 900],
  ["1h", 3600],
  ["6h", 21_600],
  ["24h", 86_400],
]);

export interface Period {
  readonly rangeLabel: string;
  /** The start of the selected minute, or null to show the present. */
  readonly selectedMinuteMs: number | null;
}

export function periodFromUrlHash(hash: string): Period {
  const query = new URLSearchParams(hash.split("?")[1]);
  const range = query.get("range") ?? "";
  const atMs = Date.parse(query.get("at") ?? "");
  return {
    rangeLabel: CHART_RANGE_SECONDS.has(range) ? range : "15m",
    selectedMinuteMs: atMs > 0 ? atMs - (atMs % MINUTE_MS) : null,
  };
}

export function periodToUrlQuery({ rangeLabel, selectedMinuteMs }: Period): string {
  return `?range=${rangeLabel}${selectedMinuteMs === null ? "" : `&at=${new Date(selectedMinuteMs).toISOString().slice(0, -8)}Z`}`;
}

export function choosePeriod(change: Partial<Period>): void {
  const view = location.hash.split("?")[0] || "#cluster";
  location.replace(view + periodToUrlQuery({ ...periodFromUrlHash(location.hash), ...change }));
}

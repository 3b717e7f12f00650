/** Places and labels the ticks of a chart's time axis. uPlot's own steps jump from 1 to 5 minutes, which can leave one tick. */
import { DAY_MS, MINUTE_MS } from "../../../base/time.ts";
import { formatHourAndMinute, formatTimeOfDay } from "../format.ts";

const LABEL_WIDTH_PX = 60;
/** A narrow chart squeezes this many labels in. No step is more than twice the one before, so at least half of them appear. */
const MIN_LABEL_PLACES = 4;

const DIVISORS_OF_60 = [1, 2, 3, 5, 10, 15, 30];
const STEPS_MS = [
  ...DIVISORS_OF_60.map((seconds) => 1000 * seconds),
  ...DIVISORS_OF_60.map((minutes) => MINUTE_MS * minutes),
  ...[1, 2, 3, 6, 12].map((hours) => 60 * MINUTE_MS * hours),
];

/** Returns round times of the browser's zone between `startMs` and `endMs`, as many as have room for their labels. */
export function timeAxisTicks(startMs: number, endMs: number, widthPx: number): number[] {
  const places = Math.max(MIN_LABEL_PLACES, widthPx / LABEL_WIDTH_PX);
  const stepMs = STEPS_MS.find((step) => step * places >= endMs - startMs) ?? DAY_MS;
  const zoneMs = new Date(startMs).getTimezoneOffset() * MINUTE_MS;
  const firstMs = Math.ceil((startMs - zoneMs) / stepMs) * stepMs + zoneMs;
  return Array.from({ length: Math.floor((endMs - firstMs) / stepMs) + 1 }, (_, at) => firstMs + at * stepMs);
}

/** Labels whole minutes, or seconds too if the chart is too short to have two of those. */
export function timeAxisLabels(ticks: readonly number[]): string[] {
  const minutes = ticks.filter((tick) => tick % MINUTE_MS === 0);
  if (minutes.length < 2) return ticks.map((tick) => formatTimeOfDay(tick));
  return ticks.map((tick) => (minutes.includes(tick) ? formatHourAndMinute(tick) : ""));
}

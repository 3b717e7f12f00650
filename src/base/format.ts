/** Numbers and durations in texts for people. The dashboard uses this module, too. */
import { DAY_MS, MINUTE_MS } from "./time.ts";

const TIME_UNITS = [
  ["d", DAY_MS],
  ["h", 60 * MINUTE_MS],
  ["min", MINUTE_MS],
  ["s", 1000],
] as const;

/** Formats a duration with three significant digits in the largest unit that fits, such as "4.92 s". */
export function formatDuration(ms: number): string {
  const [unit, size] = TIME_UNITS.find(([, each]) => Number(ms.toPrecision(3)) >= each) ?? ["ms", 1];
  return `${Number(Number((ms / size).toFixed(2)).toPrecision(3))} ${unit}`;
}

/** Formats a whole number with separators, such as "12,345". */
export function formatCount(count: number): string {
  return Math.round(count).toLocaleString("en");
}

/** Formats a number with three significant digits, such as "12.3K". */
export function formatCompactNumber(value: number): string {
  return value.toLocaleString("en", { notation: "compact", maximumSignificantDigits: 3 });
}

/** Formats a count with its noun, such as "1 key" or "1,200 keys". */
export function pluralize(count: number, one: string, many: string = `${one}s`): string {
  return `${formatCount(count)} ${count === 1 ? one : many}`;
}

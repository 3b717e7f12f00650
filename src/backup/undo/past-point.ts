/** A point in the past as people type it: a revision, or a time in one of many forms. */
import { existsSync, realpathSync } from "node:fs";
import { RaftKvError } from "../../base/errors.ts";
import { MAX_DATE_MS } from "../../base/time.ts";
import type { Revision } from "../../engine/kv/key-version.ts";

export type RevisionOrTime =
  | { readonly kind: "revision"; readonly revision: Revision }
  /** `zone` is the time zone in which the user's input was interpreted: a name such as "Europe/Berlin", or an offset. */
  | { readonly kind: "time"; readonly timeMs: number; readonly zone: string };

export const REVISION_OR_TIME_SYNTAX =
  'a revision, or a time such as 14:05, "yesterday 14:05", "10m ago" or 2026-03-01T14:05:00Z';

const DURATION_UNITS: readonly (readonly [names: RegExp, milliseconds: number])[] = [
  [/^(ms|millis(econds?)?)$/, 1],
  [/^(s|secs?|seconds?)$/, 1000],
  [/^(m|mins?|minutes?)$/, 60_000],
  [/^(h|hrs?|hours?)$/, 3_600_000],
  [/^(d|days?)$/, 86_400_000],
  [/^(w|weeks?)$/, 604_800_000],
];

const DURATION_PART_REGEX = /(\d+(?:\.\d+)?|\ban? ) *([a-z]+)(?:,? and |,? *)/g;

const DAY_PATTERN = String.raw`(?<day>\d{4}-\d\d-\d\d|today|yesterday)`;
const TIME_OF_DAY_PATTERN = String.raw`(?<hour>\d\d?)(?::(?<minute>\d\d)(?::(?<second>\d\d)(?:[.,](?<fraction>\d+))?)?)? ?(?<half>[ap]m\b)?`;
const ZONE_PATTERN = String.raw`(?<zone>z|utc|gmt|[+-]\d\d(?::?\d\d)?|[a-z_]+(?:/[\w+-]+)+)`;
const CALENDAR_TIME_REGEX = new RegExp(
  `^${DAY_PATTERN}?(?:(?:^|t| at | )${TIME_OF_DAY_PATTERN})? ?${ZONE_PATTERN}?$`,
  "i",
);

/** Matches a POSIX-style TZ value without daylight saving time, such as "EST5". A positive offset means west of UTC. */
const POSIX_ZONE = /^(?:[a-z]{3,}|<[\w+-]{3,}>)([+-]?)(\d\d?)(?::(\d\d)(?::00)?)?$/i;

/**
 * Returns the time zone for printed times. UTC is a safe fallback for an unknown zone, because each printed time
 * includes its offset.
 */
export function localTimeZone(): string {
  return parseTzVariable(process.env["TZ"]) ?? "UTC";
}

/** Returns the time zone for a value of TZ; null for an unknown value, which the runtime would silently treat as UTC. */
export function parseTzVariable(tz: string | undefined): string | null {
  if (tz === undefined) return Temporal.Now.timeZoneId();
  let name = tz.replace(/^:/, "") || "UTC";
  if (name.startsWith("/") && existsSync(name)) name = realpathSync(name);
  const [, sign, hours, minutes = "00"] = POSIX_ZONE.exec(name) ?? [];
  if (hours !== undefined) name = `${sign === "-" ? "+" : "-"}${hours.padStart(2, "0")}:${minutes}`;
  // Reject a bare offset, because programs disagree about its sign.
  else if (/^[+-]/.test(name)) return null;
  try {
    return new Temporal.ZonedDateTime(0n, name.replace(/^(.*\/zoneinfo[^/]*\/)?(posix\/)?/, "")).timeZoneId;
  } catch (error) {
    if (error instanceof RangeError) return null;
    throw error;
  }
}

/**
 * Parses a revision or a time, or returns null if the syntax is unknown. The time zone defaults to `zone`, and the day
 * to that of `nowMs`.
 *
 * Throws RaftKvError if a daylight saving change repeats or skips the time. Also throws if the time needs a default
 * zone and `zone` is null.
 */
export function parseRevisionOrTime(
  typed: string,
  nowMs: number,
  zone: string | null,
): RevisionOrTime | null {
  const text = typed.trim().replaceAll(/\s+/g, " ");
  if (/^\d+$/.test(text)) {
    const revision = Number(text);
    return revision > 0 && Number.isSafeInteger(revision) ? { kind: "revision", revision } : null;
  }
  const timeMs = /^@\d+(\.\d+)?$/.test(text)
    ? Math.round(Number(text.slice(1)) * 1000)
    : nowMs - parseAgeMs(text.toLowerCase());
  if (Number.isNaN(timeMs)) return parseCalendarTime(text, nowMs, zone);
  return Math.abs(timeMs) <= MAX_DATE_MS ? { kind: "time", timeMs, zone: zone ?? "UTC" } : null;
}

/** Formats a time as RFC 3339, with milliseconds and the zone's offset. `parseRevisionOrTime` can read the result back. */
export function formatZonedTime(timeMs: number, zone: string): string {
  const time = Temporal.Instant.fromEpochMilliseconds(timeMs);
  return time.toString({ timeZone: zone, fractionalSecondDigits: 3 });
}

/** Converts an age such as "10m ago", "2 hours ago", "-1h30m", "1h" or "now" to milliseconds. Returns NaN if it is invalid. */
function parseAgeMs(text: string): number {
  if (text === "now") return 0;
  const duration = text.replace(/^(now ?)?- ?| ago$/, "");
  if (duration === "" || duration.replaceAll(DURATION_PART_REGEX, "") !== "") return NaN;
  const parts = Array.from(duration.matchAll(DURATION_PART_REGEX), ([, count = "", unit = ""]) => {
    const unitMs = DURATION_UNITS.find(([names]) => names.test(unit))?.[1] ?? NaN;
    return (count.startsWith("a") ? 1 : Number(count)) * unitMs;
  });
  return Math.round(parts.reduce((sum, part) => sum + part, 0));
}

function parseCalendarTime(text: string, nowMs: number, defaultZone: string | null): RevisionOrTime | null {
  const fields = CALENDAR_TIME_REGEX.exec(text)?.groups ?? {};
  const { day, hour, minute, half, zone: named = defaultZone } = fields;
  if (hour === undefined ? day === undefined : minute === undefined && half === undefined) return null;
  if (half !== undefined && (Number(hour) < 1 || Number(hour) > 12)) return null;
  if (named === null) {
    const advice = `set it to a name such as Asia/Tokyo, or add an offset, as in "${text} +09:00"`;
    throw new RaftKvError("invalidArgument", `the time zone in $TZ is not supported: ${advice}`);
  }
  try {
    const now = Temporal.Instant.fromEpochMilliseconds(nowMs).toZonedDateTimeISO(
      /^(z|gmt)$/i.test(named) ? "UTC" : named,
    );
    const date = /^\d/.test(day ?? "")
      ? Temporal.PlainDate.from(day ?? "")
      : now.toPlainDate().subtract({ days: day?.toLowerCase() === "yesterday" ? 1 : 0 });
    const zone = now.timeZoneId;
    const timeMs =
      hour === undefined
        ? date.toZonedDateTime(zone).epochMilliseconds
        : toEpochMsOrThrowIfAmbiguous(date.toPlainDateTime(timeOfDayFromFields(fields)), zone);
    return { kind: "time", timeMs, zone };
  } catch (error) {
    // There is no such day, time of day or zone.
    if (error instanceof RangeError) return null;
    throw error;
  }
}

function timeOfDayFromFields(fields: Readonly<Record<string, string | undefined>>): Temporal.PlainTime {
  const { hour, minute = "0", second = "0", fraction = "", half } = fields;
  return new Temporal.PlainTime(
    half === undefined ? Number(hour) : (Number(hour) % 12) + (/^p/i.test(half) ? 12 : 0),
    Number(minute),
    Number(second),
    Number(fraction.padEnd(3, "0").slice(0, 3)),
  );
}

function toEpochMsOrThrowIfAmbiguous(time: Temporal.PlainDateTime, zone: string): number {
  const earlier = time.toZonedDateTime(zone, { disambiguation: "earlier" });
  const later = time.toZonedDateTime(zone, { disambiguation: "later" });
  if (earlier.equals(later)) return earlier.epochMilliseconds;
  const problem = earlier.toPlainDateTime().equals(time)
    ? `is ambiguous in ${zone}, where the clocks were set back`
    : `does not exist in ${zone}, where the clocks were set forward`;
  const choices = [earlier, later].map(({ epochMilliseconds }) => formatZonedTime(epochMilliseconds, zone));
  throw new RaftKvError("invalidArgument", `${time.toString()} ${problem}: give ${choices.join(" or ")}`);
}

import { expect, test } from "bun:test";
import { formatZonedTime, parseRevisionOrTime } from "../../../src/backup/undo/past-point.ts";

const ZONE = "Europe/Berlin";
/** 15:30 in Berlin. */
const NOW_MS = Date.parse("2026-03-02T14:30:00Z");

test.each([
  ["14:05", "2026-03-02T13:05:00Z", ZONE],
  ["9:05:07.25", "2026-03-02T08:05:07.250Z", ZONE],
  ["2:05 PM", "2026-03-02T13:05:00Z", ZONE],
  ["12am", "2026-03-01T23:00:00Z", ZONE],
  ["14:05 UTC", "2026-03-02T14:05:00Z", "UTC"],
  ["08:00 America/New_York", "2026-03-02T13:00:00Z", "America/New_York"],
  ["yesterday at 23:59", "2026-03-01T22:59:00Z", ZONE],
  ["today", "2026-03-01T23:00:00Z", ZONE],
  ["2026-02-28", "2026-02-27T23:00:00Z", ZONE],
  ["2026-02-28 14:05", "2026-02-28T13:05:00Z", ZONE],
  ["2026-02-28t14:05:01.123456789z", "2026-02-28T14:05:01.123Z", "UTC"],
  ["2026-02-28T14:05:00-08:00", "2026-02-28T22:05:00Z", "-08:00"],
  ["2026-02-28 14:05:00 +0530", "2026-02-28T08:35:00Z", "+05:30"],
  ["10m ago", "2026-03-02T14:20:00Z", ZONE],
  [" 10  Minutes ago ", "2026-03-02T14:20:00Z", ZONE],
  ["an hour ago", "2026-03-02T13:30:00Z", ZONE],
  ["1 day and 2 hours ago", "2026-03-01T12:30:00Z", ZONE],
  ["-1h30m", "2026-03-02T13:00:00Z", ZONE],
  ["1.5h", "2026-03-02T13:00:00Z", ZONE],
  ["now", "2026-03-02T14:30:00Z", ZONE],
  ["@1772461800", "2026-03-02T14:30:00Z", ZONE],
])("%j is %s", (text, time, zone) => {
  const point = { kind: "time", timeMs: Date.parse(time), zone } as const;
  expect(parseRevisionOrTime(text, NOW_MS, ZONE)).toEqual(point);
  expect(parseRevisionOrTime(formatZonedTime(point.timeMs, zone), NOW_MS, ZONE)).toMatchObject({
    timeMs: point.timeMs,
  });
});

test("a whole number is a revision", () => {
  expect(parseRevisionOrTime("1405", NOW_MS, ZONE)).toEqual({ kind: "revision", revision: 1405 });
});

test.each([
  "",
  "0",
  "-5",
  "1.5",
  "9007199254740993",
  "ago",
  "10 ago",
  "3 months ago",
  "99999999999w",
  "UTC",
  "24:00",
  "14:60",
  "13pm",
  "2026-02-30",
  "01/02/2026",
  "14:05 CST",
  "14:05 Mars/Olympus",
  "today 14",
])("%j is refused", (text) => {
  expect(parseRevisionOrTime(text, NOW_MS, ZONE)).toBeNull();
});

test("a time that the clocks show twice or never is refused, with the times that it may mean", () => {
  expect(() => parseRevisionOrTime("2025-10-26 02:30", NOW_MS, ZONE)).toThrow(
    /ambiguous in Europe\/Berlin.*02:30:00.000\+02:00 or 2025-10-26T02:30:00.000\+01:00/,
  );
  expect(() => parseRevisionOrTime("2025-03-30 02:30", NOW_MS, ZONE)).toThrow(
    "does not exist in Europe/Berlin",
  );
});

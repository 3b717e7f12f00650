import { expect, test } from "bun:test";
import * as fc from "fast-check";
import {
  editableText,
  formatDuration,
  truncateValueForDisplay,
  toUtf8ByteString,
} from "../../src/web/dashboard/format.ts";
import { describeStamp } from "../../src/web/dashboard/keys/history.ts";
import { keysViewStateToUrlHash, keysViewStateFromUrlHash } from "../../src/web/dashboard/keys/key-link.ts";
import type { SeriesPoint } from "../../src/net/wire/wire.ts";
import { periodFromUrlHash, periodToUrlQuery } from "../../src/web/dashboard/charts/period.ts";
import { CHARTS, intervalStartTimes } from "../../src/web/dashboard/charts/series.ts";
import { cleanStopTimeMs } from "../../src/web/dashboard/events/journal.ts";
import { memberName } from "../../src/health/naming.ts";

const IDLE: SeriesPoint = {
  timeMs: 0,
  durationMs: 5000,
  calls: 0,
  reads: 0,
  writes: 0,
  errors: 0,
  timedCalls: 0,
  latencySumUs: 0,
  latencyP99Us: 0,
  fsyncs: 0,
  fsyncSumUs: 0,
  fsyncP99Us: 0,
  cpuUs: 0,
  memoryBytes: 0,
  storeBytes: 0,
};

/** Returns the lines of a chart with three steps. */
function lines(title: string, ...points: Partial<SeriesPoint>[][]) {
  const members = points.map((own, id) => ({
    id,
    name: "",
    error: "",
    warning: "",
    points: own.map((point) => ({ ...IDLE, ...point })),
  }));
  const times = intervalStartTimes({ nowMs: 17_000, stepMs: 5000, members }, 17);
  return CHARTS[title]?.linesOf(members, times).map(({ values }) => values);
}

test("a step without a record is a gap, and an idle step has no latency", () => {
  const points = [
    { errors: 10, timedCalls: 10, latencySumUs: 20_000, latencyP99Us: 9000 },
    { timeMs: 10_000 },
  ];
  expect(lines("Errors", points, [])).toEqual([
    [2, null, 0],
    [null, null, null],
  ]);
  expect(lines("Latency", points, [{}])).toEqual([
    [2, null, null],
    [9, null, null],
  ]);
});

test("a client that moves to another member within a step counts once", () => {
  expect(lines("Throughput", [{ writes: 100, durationMs: 1000 }], [{ writes: 400 }])?.[0]).toEqual([
    100,
    null,
    null,
  ]);
});

test("a duration has the unit that fits", () => {
  expect([0.123, 999.9, 4920, 90_000, 864e5].map(formatDuration)).toEqual([
    "0.12 ms",
    "1 s",
    "4.92 s",
    "1.5 min",
    "1 d",
  ]);
});

test("a link keeps the range and the minute, and a broken one shows the present", () => {
  expect(
    periodFromUrlHash(`#load${periodToUrlQuery({ timeRangeLabel: "6h", selectedMinuteStartMs: 150_000 })}`),
  ).toEqual({
    timeRangeLabel: "6h",
    selectedMinuteStartMs: 120_000,
  });
  expect(periodFromUrlHash("#load?range=constructor&at=never")).toEqual({
    timeRangeLabel: "15m",
    selectedMinuteStartMs: null,
  });
});

test("a member counts as stopped only until the next sign of it", () => {
  const stop = { kind: "stopped", member: 0, timeMs: 1 };
  const later = [
    { kind: "started", member: 1 },
    { kind: "started", member: 0 },
    { kind: "reachable", member: 0 },
  ];
  expect(later.map((event) => cleanStopTimeMs([stop, { ...event, timeMs: 2 }], 0))).toEqual([1, null, null]);
});

test("a link keeps every byte of a key and a search", () => {
  const bytes = fc.uint8Array({ minLength: 1 }).map((each) => String.fromCharCode(...each));
  fc.assert(
    fc.property(bytes, fc.constantFrom("prefix", "containing"), fc.option(bytes), (search, match, key) => {
      const { hash } = new URL(keysViewStateToUrlHash({ search, match, key }), "http://localhost");
      expect(keysViewStateFromUrlHash(hash)).toEqual({ search, match, key });
    }),
  );
  expect(keysViewStateFromUrlHash("#keys?key=/ü+100%")).toEqual({
    search: "",
    match: "prefix",
    key: toUtf8ByteString("/ü+100%"),
  });
});

test("a value is edited as text only if a text field keeps every byte", () => {
  for (const text of ["", "a\n\tü😀", "\uFEFFa"]) expect(editableText(toUtf8ByteString(text))).toBe(text);
  for (const value of ["a\r\n", "\0", "\xff"]) expect(editableText(value)).toBeNull();
});

test("a preview ends between two characters", () => {
  expect(truncateValueForDisplay(toUtf8ByteString("€".repeat(1000)))).toBe("€".repeat(54));
});

test("a change names its time, its lease, and as much of its author as the member has given", () => {
  const timeMs = new Date(2020, 0, 2, 14, 5, 6).getTime();
  const stamp = { timeMs, user: "", address: "", lease: "", expired: false };
  const stamps = [
    null,
    stamp,
    { ...stamp, user: "alice", address: "10.0.0.1:5" },
    { ...stamp, lease: "9007199254740993", expired: true },
    { ...stamp, lease: "255", user: "alice" },
  ];
  expect(stamps.map(describeStamp)).toEqual([
    "Time and author unknown",
    "Jan 2, 2020, 14:05:06",
    "Jan 2, 2020, 14:05:06 · from 10.0.0.1:5 · by alice",
    "Jan 2, 2020, 14:05:06 · lease 20000000000001 expired",
    "Jan 2, 2020, 14:05:06 · lease ff revoked · by alice",
  ]);
});

test("a member has its id only where its name does not identify it", () => {
  const members = ["m1", "default", "default", ""].map((name, id) => ({ id, name }));
  expect([0, 1, 3, 4].map((id) => memberName(members, id))).toEqual([
    "m1",
    "default (id 1)",
    "member 3",
    "member 4",
  ]);
});

/** What follows from the names of one history. */
import { expect, test } from "bun:test";
import {
  hasDivergedObjects,
  checkObjectAncestry,
  lastCommonIndex,
} from "../../../src/backup/archive/ancestry.ts";
import {
  buildArchiveCatalogue,
  sizesOfNewestBaseAndLaterLog,
  type RestorableSpan,
} from "../../../src/backup/archive/catalogue.ts";
import {
  chooseBaseSnapshot,
  isPointAtOrBeforeIndex,
  restorePointText,
  spanCoversRestorePoint,
  lastSpanStartingBefore,
  earliestRestorableTimeMs,
  type RestoreTargetPoint,
} from "../../../src/backup/archive/choice.ts";
import {
  restorePointArgument,
  describeRestorableSpans,
  archivePositionText,
  missingObjectsText,
} from "../../../src/backup/archive/coverage-text.ts";
import {
  formatObjectName,
  parseObjectName,
  lineageFieldForObjectName,
  type ParsedObjectName,
} from "../../../src/backup/archive/layout.ts";
import {
  hasClockJumps,
  clusterMayHaveBeenRunningAt,
  timesForLogObjectName,
  timeCoveredSinceNewestBaseMs,
  entryTimestampsFromObjectNames,
} from "../../../src/backup/archive/times.ts";
import { requireDefined } from "../../../src/base/assert.ts";
import { NEVER_MATCHING_LINEAGE_CHECKSUM } from "../../../src/engine/kv/state/lineage.ts";
import {
  atSecond,
  atWaypoint,
  baseName,
  hashName,
  historiesOf,
  historyOf,
  logName,
  originName,
  quietName,
  secondMs,
} from "./sample-names.ts";

const spanOf = (...names: readonly ParsedObjectName[]): RestorableSpan =>
  requireDefined(historyOf(...names).spans[0], "there is a base");
const revision = (at: number): RestoreTargetPoint => ({ kind: "revision", revision: at });
const entry = (index: number): RestoreTargetPoint => ({ kind: "entry", index });

test.each<[string, ParsedObjectName]>([
  ["a/base/0000000000000003-3-7-0.v1", baseName(3, { timeMs: 7 })],
  [
    "a_002f.2/base/0000000000000003-3-7-0-1-1-9.v2",
    baseName(3, { timeMs: 7, clusterId: "a/", branch: 2, ...atWaypoint(9) }),
  ],
  ["a/log/0000000000000003-0000000000000003-3-6-7.v1", logName(3, 3, { firstTimeMs: 6, timeMs: 7 })],
  ["a/hash/0000000000000003.v1", hashName(3)],
  ["a/quiet/0000000000000003-0.v2", quietName(3, 0)],
  ["b/origin/0000000000000003-4-7-x-y.v2", originName(3, 4, { timeMs: 7, parent: "x-y" })],
])("O1: the name %s is written and read", (text, name) => {
  expect([formatObjectName(name), parseObjectName(text)]).toEqual([text, name]);
});

test("names with impossible numbers are ignored, and half a lineage is none", () => {
  expect(
    historiesOf(
      logName(4, 3),
      baseName(3, { trace: { keyCount: 1, runningLogChecksum: 2 ** 32, lastSampleChecksum: 1 } }),
    ),
  ).toEqual([]);
  expect([lineageFieldForObjectName(1, 0, 1), lineageFieldForObjectName(1, 1, 0)]).toEqual([{}, {}]);
});

test.each<[string, ParsedObjectName[], number[][], (number[] | null)[]]>([
  [
    "overlapping logs",
    [baseName(2), logName(1, 9), logName(4, 5), logName(10, 10), baseName(10)],
    [[2, 10]],
    [],
  ],
  [
    "one missing entry",
    [baseName(2), logName(3, 3), logName(5, 6), baseName(8)],
    [
      [2, 3],
      [8, 8],
    ],
    [[4, 4]],
  ],
  [
    "adjacent bases",
    [baseName(2), baseName(3)],
    [
      [2, 2],
      [3, 3],
    ],
    [[3, 3]],
  ],
  ["a hash beyond the log", [baseName(2), hashName(5)], [[2, 2]], [[3, 5]]],
  ["a note beyond the log", [baseName(2), quietName(5)], [[2, 2]], [[3, 5]]],
  ["no base", [logName(3, 4)], [], [null]],
  ["a first base that has failed", [logName(3, 4), baseName(4), hashName(4)], [[4, 4]], []],
  ["a first base that is lost", [hashName(2), logName(3, 4), baseName(4)], [[4, 4]], [null]],
])("K2: the spans and the gaps of a folder with %s", (_, names, spans, gaps) => {
  const history = historyOf(...names);
  expect(history.spans.map(({ first, last }) => [first.index, last.index])).toEqual(spans);
  expect(history.gaps).toMatchObject(gaps.map((missing) => ({ missingIndexRange: missing })));
});

test("a span has only later logs, and ends with the last known revision and time", () => {
  const names = [
    logName(1, 2),
    baseName(2),
    logName(3, 30),
    baseName(30),
    logName(31, 50),
    logName(51, 51, { revision: 0, timeMs: 0, firstTimeMs: 0 }),
  ];
  const span = spanOf(...names);
  expect([span.logs.length, span.last]).toEqual([
    3,
    { index: 51, revision: 50, timeMs: secondMs(50), mayBeLater: true },
  ]);
  expect([sizesOfNewestBaseAndLaterLog(span), historyOf(...names).bytes]).toEqual([
    { baseBytes: 10, logBytes: 20 },
    60,
  ]);
  expect(timeCoveredSinceNewestBaseMs(spanOf(baseName(5), logName(5, 9, { firstTimeMs: 1 })))).toBe(4000);
  expect(timeCoveredSinceNewestBaseMs(span)).toBe(19_000);
  expect(timeCoveredSinceNewestBaseMs(spanOf(baseName(5), logName(2, 9), logName(10, 12)))).toBe(7000);
  expect(
    timeCoveredSinceNewestBaseMs(spanOf(baseName(5), logName(6, 9, { firstTimeMs: 1 }), logName(10, 12))),
  ).toBe(3000);
});

test("K2: the end of a span whose last names have no revision is not taken for the last named revision", () => {
  const { last } = spanOf(baseName(2), logName(3, 9, { revision: 0 }));
  expect(archivePositionText(last)).toEndWith("(revision 2 or later)");
  expect(restorePointArgument(last)).toBe(new Date(secondMs(9)).toISOString());
  expect(restorePointArgument(spanOf(baseName(2), logName(3, 9, { revision: 0 }), baseName(9)).last)).toBe(
    "9",
  );
});

test("bases of one entry are ordered by their upload and name, and histories by their end", () => {
  const listed = Object.entries({ a: 2, c: 1, b: 1 }).map(([checksum, modifiedMs]) => ({
    name: formatObjectName(baseName(2, { checksum })),
    size: 1,
    modifiedMs,
  }));
  expect(buildArchiveCatalogue(listed)[0]?.objects).toMatchObject([
    { checksum: "b" },
    { checksum: "c" },
    { checksum: "a" },
  ]);
  expect(historiesOf(baseName(9), baseName(2, { clusterId: "b" }))).toMatchObject([
    { clusterId: "b" },
    { clusterId: "a" },
  ]);
});

test("messages name points, spans, keys and what is missing", () => {
  const history = historyOf(
    baseName(2, { timeMs: 0 }),
    logName(3, 4, atWaypoint(1, 7)),
    logName(6, 6, atWaypoint(1, 9)),
  );
  expect(describeRestorableSpans(history)).toBe(
    "cluster a has revision 2 to 2026-03-01T14:00:04.000Z (revision 4), with 7 keys at its end, and a gap after that",
  );
  expect(history.gaps).toMatchObject([{ unreplayableLogObjects: [{ index: 6 }] }]);
  expect(describeRestorableSpans(historyOf(originName(1, 1, { branch: 2 })))).toBe("cluster b.2 has no base");
  expect(historyOf(logName(3, 4)).gaps.map((gap) => missingObjectsText("a", gap))[0]).toStartWith(
    "no base in a/base/ comes before a/log/",
  );
  expect(archivePositionText({ index: 3, revision: 0, timeMs: 0 })).toBe("entry 3");
  expect([revision(3), entry(3), atSecond(3)].map(restorePointText)).toEqual([
    "revision 3",
    "entry 3",
    "2026-03-01T14:00:03.000Z",
  ]);
});

test.each([
  ["an entry", entry, 5],
  ["a revision", revision, 2],
  ["a time", atSecond, 5],
])("K1: %s finds its span and its base", (_, pointAt, baseOfFive) => {
  const history = historyOf(baseName(2), logName(3, 8), baseName(5), logName(10, 12), baseName(12));
  const span = requireDefined(history.spans[0], "there is a base");
  expect([1, 2, 11, 12].map((at) => lastSpanStartingBefore(history, pointAt(at))?.first.index)).toEqual([
    undefined,
    2,
    2,
    12,
  ]);
  expect([8, 9].map((at) => spanCoversRestorePoint(span, pointAt(at), history))).toEqual([true, false]);
  expect([2, 4, 5, 6].map((at) => chooseBaseSnapshot(span, pointAt(at)).index)).toEqual([
    2,
    2,
    baseOfFive,
    5,
  ]);
  expect([8, 9].map((at) => isPointAtOrBeforeIndex(history, pointAt(at), 8))).toEqual([true, false]);
});

test("K2: a span reaches a time before the damaged object after it, and any revision if its last one is unknown", () => {
  const all = historyOf(baseName(2), logName(3, 9, { firstTimeMs: secondMs(6) }));
  expect([5, 6].map((at) => spanCoversRestorePoint(spanOf(baseName(2)), atSecond(at), all))).toEqual([
    true,
    false,
  ]);
  const names = [baseName(2), logName(3, 4, { revision: 0 })];
  expect(spanCoversRestorePoint(spanOf(...names), revision(9), all)).toBe(true);
  expect(spanCoversRestorePoint(spanOf(...names, logName(5, 5)), revision(9), all)).toBe(false);
});

test("a span whose base has no time begins with its first known time", () => {
  const untimed = baseName(2, { timeMs: 0 });
  expect(
    [spanOf(untimed), spanOf(untimed, logName(3, 5)), spanOf(baseName(4), logName(3, 5))].map(
      earliestRestorableTimeMs,
    ),
  ).toEqual([Infinity, secondMs(3), secondMs(4)]);
});

test("H7: names show a step back of the clocks", () => {
  expect(timesForLogObjectName([0, 50_000, 60_000, 59_000])).toEqual({ firstTimeMs: 50_000, timeMs: 60_000 });
  expect(timesForLogObjectName([50_000, 20_000])).toEqual({ firstTimeMs: 1, timeMs: 20_000 });
  const steady = historyOf(
    baseName(30),
    logName(31, 40),
    baseName(31, { timeMs: secondMs(32) }),
    hashName(40),
  );
  expect(entryTimestampsFromObjectNames(steady.objects)).toEqual([30, 31, 32, 40].map(secondMs));
  expect(
    [29, 30, 35, 40, 41].map((at) => clusterMayHaveBeenRunningAt(steady, secondMs(at), secondMs(99))),
  ).toEqual([false, true, true, true, false]);
  expect([hasClockJumps(steady, secondMs(99)), hasClockJumps(steady, secondMs(1))]).toEqual([false, true]);
  expect(hasClockJumps(historyOf(logName(3, 4, { firstTimeMs: 1 })), Infinity)).toBe(true);
  const jumped = historyOf(baseName(30), baseName(31, { timeMs: secondMs(5) }));
  expect([atSecond(3), revision(3)].map((point) => isPointAtOrBeforeIndex(jumped, point, 31))).toEqual([
    false,
    true,
  ]);
});

const MEMBER = {
  appliedIndex: 20,
  waypoints: [
    { index: 3, checksum: NEVER_MATCHING_LINEAGE_CHECKSUM },
    { index: 5, checksum: 50 },
    { index: 10, checksum: 100 },
  ],
};

test.each<[string, ParsedObjectName, string, number]>([
  ["its last entry", baseName(20, atWaypoint(100)), "own", 20],
  ["a later entry", baseName(22, atWaypoint(100)), "foreign", 20],
  ["a longer term", baseName(12, atWaypoint(50)), "foreign", 9],
  ["another waypoint", baseName(12, atWaypoint(7)), "foreign", 0],
  ["a forgotten waypoint", baseName(2, atWaypoint(7)), "unknown", 0],
  ["the time before its load", baseName(4, atWaypoint(50)), "foreign", 0],
  ["a hash before its load", hashName(4), "foreign", 0],
  ["release 0.3", baseName(12), "unknown", 0],
])("K5: what a member shares with an object of %s", (_, name, kinship, shared) => {
  const history = historyOf(name, quietName(20));
  expect(history.objects.map((each) => checkObjectAncestry(each, MEMBER)).join()).toBe(kinship);
  expect([lastCommonIndex(history, MEMBER), hasDivergedObjects(history, MEMBER)]).toEqual([
    shared,
    kinship === "foreign",
  ]);
});

test("K5: nothing after a foreign object is shared", () => {
  const names = [baseName(5, atWaypoint(50)), baseName(6, atWaypoint(50)), baseName(12, atWaypoint(100))];
  expect(lastCommonIndex(historyOf(...names), MEMBER)).toBe(12);
  expect(lastCommonIndex(historyOf(...names, baseName(7, atWaypoint(7))), MEMBER)).toBe(6);
});

import { expect, test } from "bun:test";
import { buildArchiveCatalogue } from "../../../src/backup/archive/catalogue.ts";
import {
  historiesThatMayContainPoint,
  chooseHistoryToRestore,
  type RestoreTargetPoint,
} from "../../../src/backup/archive/choice.ts";
import { formatObjectName, type ParsedObjectName } from "../../../src/backup/archive/layout.ts";
import { START_MS } from "./sample-archive.ts";
import { historyId } from "../../../src/backup/archive/coverage-text.ts";
import { describeError } from "../../../src/base/errors.ts";
import { historiesOf, quietName } from "./sample-names.ts";

const ms = (second: number) => second && START_MS + 1000 * second;
const base = (clusterId: string, index: number, second: number, revision = index) =>
  ({
    kind: "base",
    clusterId,
    index,
    revision,
    timeMs: ms(second),
    checksum: "a",
    trace: { keyCount: revision - 1, runningLogChecksum: 1, lastSampleChecksum: 1 },
  }) as const;
const log = (clusterId: string, firstIndex: number, index: number, from: number, to: number) =>
  ({ ...base(clusterId, index, to), kind: "log", firstIndex, firstTimeMs: ms(from) }) as const;
const origin = (parent: string, index: number, parentIndex: number) =>
  ({ kind: "origin", clusterId: "b", index, parent, parentLastIndex: parentIndex, timeMs: ms(30) }) as const;
const time = (second: number) => ({ kind: "time", timeMs: ms(second) }) as const;

/** "a" has an entry in each of 20 seconds, and "b" was restored from its fifth. */
test.each<[string, ParsedObjectName[], RestoreTargetPoint | null, string]>([
  [
    "a time before an election's log",
    [base("b", 6, 5), log("b", 7, 7, 0, 5), log("b", 8, 8, 40, 40)],
    time(25),
    "a,b",
  ],
  ["a time of a restore that was given up", [base("b", 6, 30), log("a", 21, 21, 50, 50)], time(35), "a,b"],
  ["a time that only an inherited base has", [base("b", 25, 22), log("b", 26, 26, 40, 40)], time(25), "a,b"],
  [
    "a time of a drill beside a quiet parent",
    [base("b", 6, 30), log("a", 21, 21, 31, 31), log("b", 7, 9, 32, 40)],
    time(35),
    "a,b",
  ],
  [
    "a time of a stray write to the parent",
    [base("b", 6, 30), log("b", 7, 7, 31, 31), log("a", 21, 22, 32, 40)],
    time(35),
    "a,b",
  ],
  ["a time after a plain restore", [base("b", 6, 30), log("b", 7, 9, 32, 40)], time(35), "b"],
  ["a revision before the first base", [base("b", 30, 40)], { kind: "revision", revision: 15 }, "a,b"],
  ["a revision that a bump has skipped", [base("b", 30, 40, 1000)], { kind: "revision", revision: 15 }, "a"],
  [
    "the latest state after an empty start",
    [base("e", 1, 30), origin("e", 0, 1), base("b", 6, 40)],
    null,
    "b",
  ],
  ["the latest state before an empty start", [base("b", 6, 30), base("e", 1, 40)], null, "a,b,e"],
  ["the latest state of a parent that went on", [base("b", 6, 30), log("a", 21, 21, 50, 50)], null, "a,b"],
])("K3: the histories that %s can mean", (_, more, point, expected) => {
  const names = [base("a", 2, 2), log("a", 3, 20, 3, 20), origin("a", 5, 20), ...more];
  const histories = buildArchiveCatalogue(
    names.map((each) => ({ name: formatObjectName(each), size: 1, modifiedMs: ms(90) })),
  );
  expect(
    historiesThatMayContainPoint(histories, point, ms(99))
      .map(({ clusterId }) => clusterId)
      .toSorted()
      .join(),
  ).toBe(expected);
});

test.each([
  [5, 20],
  [5, 5],
  [0, 20],
])(
  "K3: a history with %d of %d archived entries of its parent answers for no time before it began",
  (shared, last) => {
    const names = [origin("a", shared, last), base("b", 6, 5), log("b", 7, 9, 32, 40)];
    const histories = buildArchiveCatalogue(
      names.map((each) => ({ name: formatObjectName(each), size: 1, modifiedMs: ms(90) })),
    );
    expect(() => chooseHistoryToRestore("A", histories, null, time(15))).toThrow("may belong to cluster a");
    expect(chooseHistoryToRestore("A", histories, "b", time(15)).clusterId).toBe("b");
    expect(chooseHistoryToRestore("A", histories, null, time(35)).clusterId).toBe("b");
  },
);

test("K3: a parent does not answer for a time that has expired in its successor", () => {
  const names = [base("a", 2, 2), log("a", 3, 20, 3, 20), origin("a", 5, 20), base("b", 30, 60)];
  const all = buildArchiveCatalogue(
    names.map((each) => ({ name: formatObjectName(each), size: 1, modifiedMs: ms(90) })),
  );
  expect(() => chooseHistoryToRestore("A", all, null, time(35))).toThrow("may belong to cluster b");
});

test("K3: an undo takes no time at which only another cluster was writing", () => {
  const names = [base("a", 2, 2), log("a", 3, 20, 3, 20), log("a", 21, 21, 50, 50), log("b", 7, 9, 32, 40)];
  const all = buildArchiveCatalogue(names.map((each) => ({ name: formatObjectName(each), size: 1 })));
  const own = all.filter(({ clusterId }) => clusterId === "a");
  expect(() => chooseHistoryToRestore("A", own, null, time(35), ms(99), all)).toThrow(
    "may belong to cluster b",
  );
  expect(chooseHistoryToRestore("A", own, null, time(10), ms(99), all).clusterId).toBe("a");
});

const PARENT = [base("a", 2, 2), log("a", 3, 20, 3, 20)];
const RESTORED = [origin("a", 5, 20), base("b", 6, 30), log("b", 7, 9, 32, 40)];
const revision = (at: number) => ({ kind: "revision", revision: at }) as const;
const asSecondHistory = (names: readonly ParsedObjectName[]) =>
  names.map((each) => Object.assign({}, each, { clusterId: "a", branch: 2 }));
const SURVIVAL = { ...origin("b", 0, 0), clusterId: "a" };

/** Returns the history that is chosen, or the refusal. */
function choice(
  names: readonly ParsedObjectName[],
  id: string | null,
  point: RestoreTargetPoint | null,
): string {
  try {
    return `chose ${historyId(chooseHistoryToRestore("A", historiesOf(...names), id, point, ms(99)))}!`;
  } catch (error) {
    return describeError(error);
  }
}

test.each<[string, ParsedObjectName[], string | null, RestoreTargetPoint | null, string | RegExp]>([
  ["an unknown cluster", RESTORED, "c", null, /has no cluster c: cluster a has .*; cluster b has/],
  ["a time before all", RESTORED, null, time(1), "does not cover 2026"],
  ["a revision after all", RESTORED, null, revision(21), "does not cover revision 21"],
  ["a revision before all", RESTORED, null, revision(1), "does not cover revision 1"],
  ["the last revision of the parent", RESTORED, null, revision(20), "chose a!"],
  ["a shared revision", RESTORED, null, revision(2), "chose a!"],
  ["a shared revision within an object", RESTORED, null, revision(5), "chose a!"],
  ["a revision of both", RESTORED, null, revision(6), "several clusters that revision 6 can mean"],
  ["an entry", RESTORED, null, { kind: "entry", index: 7 }, "several"],
  ["the first time of the parent", RESTORED, null, time(2), "chose a!"],
  ["the last time of the parent", RESTORED, null, time(20), "chose a!"],
  ["the first time of the successor", RESTORED, null, time(30), "chose b!"],
  ["the last time of the successor", RESTORED, null, time(40), "chose b!"],
  ["a time after both", RESTORED, null, time(41), "several"],
  [
    "a time at which the successor was quiet",
    [...RESTORED, { ...quietName(9, 50), clusterId: "b" }],
    null,
    time(45),
    "chose b!",
  ],
  ["a time at which the parent was quiet", [...RESTORED, quietName(20, 50)], null, time(35), "several"],
  [
    "the time at which an expired successor began",
    [origin("a", 5, 20), base("b", 30, 60)],
    null,
    time(30),
    "may belong to cluster b",
  ],
  [
    "a time after a note from a wrong clock",
    [{ ...origin("a", 5, 20), timeMs: 5 }, base("b", 30, 60)],
    null,
    time(10),
    "chose a!",
  ],
  ["a time beside a parent that still ran", [...RESTORED, SURVIVAL], null, time(35), "several"],
  [
    "a time before the fork from a parent that went on",
    [...RESTORED, log("a", 21, 21, 50, 50)],
    null,
    time(2),
    "chose a!",
  ],
  ["the latest state beside a parent that still ran", [...RESTORED, SURVIVAL], null, null, "several"],
  [
    "the latest state by the most cautious note",
    [...RESTORED, { ...origin("a", 0, 20) }],
    null,
    null,
    "several",
  ],
  [
    "the latest state of a rollback",
    asSecondHistory(RESTORED),
    "a",
    null,
    /several.*cluster a\.1 has .*cluster a\.2 has/,
  ],
  ["the first history by its number", asSecondHistory(RESTORED), "a.1", null, "chose a!"],
  ["any time of a history by its number", asSecondHistory(RESTORED), "a.2", time(10), "chose a.2!"],
  ["a shared revision of a rollback", asSecondHistory(RESTORED), null, revision(2), "chose a!"],
  [
    "a history with all entries of the first",
    asSecondHistory([origin("a", 20, 20), base("b", 21, 30)]),
    null,
    null,
    "chose a.2!",
  ],
  [
    "a time beside a cluster from the future",
    [base("b", 6, 30), log("b", 7, 9, 32, 500)],
    null,
    time(10),
    "chose a!",
  ],
  [
    "a time that no cluster has, after a jump",
    [base("b", 6, 30), log("b", 7, 9, 32, 500)],
    null,
    time(25),
    "several",
  ],
])("K3: the choice for %s", (_, more, id, point, outcome) => {
  expect(choice([...PARENT, ...more], id, point)).toMatch(outcome);
});

test("K3: only a successor replaces a cluster that never had a key", () => {
  const later = [origin("a", 0, 1), base("b", 6, 30)];
  expect(choice([base("a", 1, 2), ...later], null, null)).toContain("several");
  expect(choice([base("a", 1, 2), ...asSecondHistory(later)], null, null)).toBe("chose a.2!");
  expect(choice([{ ...base("a", 1, 2), revision: 3 }, ...asSecondHistory(later)], null, null)).toContain(
    "several",
  );
});

test("K3: the id of a cluster does not name its second history", () => {
  expect(choice(asSecondHistory(RESTORED), "a", time(10))).toContain("may belong to cluster a");
});

test("an empty place is no archive, and the folder of one cluster is recognised", () => {
  expect(choice([], null, null)).toBe("A is not an archive, or has no backup yet");
  expect(() => chooseHistoryToRestore("A/01234567-0000-4000-8000-000000000000", [], null, null)).toThrow(
    "one cluster, give A",
  );
});

test("K3: an object without a revision covers none", () => {
  const unknown = { ...log("b", 10, 10, 41, 41), revision: 0 };
  expect(choice([...PARENT, ...RESTORED, unknown], null, revision(1))).toContain("does not cover");
});

test.each([
  [21, "may belong to cluster a"],
  [22, "chose b!"],
  [30, "chose b!"],
])(
  "K3: a history answers from its first write on, also before an agent saw it: second %d",
  (second, outcome) => {
    const names = [
      origin("a", 5, 20),
      base("b", 6, 5),
      log("b", 7, 7, 0, 5),
      log("b", 8, 9, second === 30 ? 35 : 22, 40),
    ];
    expect(choice(names, null, time(second))).toContain(outcome);
  },
);

test.each<[string, ParsedObjectName[], string]>([
  ["has ended before", [log("b", 1, 2, 1, 2)], "chose a!"],
  ["writes before and after", [log("b", 1, 2, 1, 30)], "several"],
  ["has only an inherited time before", [base("b", 1, 1), log("b", 2, 2, 30, 30)], "chose a!"],
  ["has inherited the same time", [base("b", 1, 3), log("b", 2, 2, 15, 15)], "chose a!"],
  ["has written last, and ended", [log("b", 1, 2, 4, 5)], "several"],
])("K3: a time of one cluster, beside an unrelated one that %s", (_, more, outcome) => {
  expect(choice([...PARENT, ...more], null, time(10))).toContain(outcome);
});

test("K3: a note that a cluster has survived does not make it a successor, or say when it began", () => {
  const names = [base("a", 2, 2), SURVIVAL];
  expect(choice(names, null, time(10))).toBe("chose a!");
});

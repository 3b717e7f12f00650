import { expect, test } from "bun:test";
import { catalogueOf } from "../../../src/backup/archive/catalogue.ts";
import { candidatesOf, chooseCluster, type ArchivePoint } from "../../../src/backup/archive/choice.ts";
import { formatObjectName, type ObjectName } from "../../../src/backup/archive/layout.ts";
import { START_MS } from "./sample-archive.ts";

const ms = (second: number) => second && START_MS + 1000 * second;
const base = (clusterId: string, index: number, second: number, revision = index) =>
  ({
    kind: "base",
    clusterId,
    index,
    revision,
    timeMs: ms(second),
    checksum: "a",
    trace: { keys: revision - 1, checksum: 1, waypoint: 1 },
  }) as const;
const log = (clusterId: string, firstIndex: number, index: number, from: number, to: number) =>
  ({ ...base(clusterId, index, to), kind: "log", firstIndex, firstTimeMs: ms(from) }) as const;
const origin = (parent: string, index: number, parentIndex: number) =>
  ({ kind: "origin", clusterId: "b", index, parent, parentIndex, timeMs: ms(30) }) as const;
const time = (second: number) => ({ kind: "time", timeMs: ms(second) }) as const;

/** "a" has an entry in each of 20 seconds, and "b" was restored from its fifth. */
test.each<[string, ObjectName[], ArchivePoint | null, string]>([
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
  const histories = catalogueOf(
    names.map((each) => ({ name: formatObjectName(each), size: 1, modifiedMs: ms(90) })),
  );
  expect(
    candidatesOf(histories, point, ms(99))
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
    const histories = catalogueOf(
      names.map((each) => ({ name: formatObjectName(each), size: 1, modifiedMs: ms(90) })),
    );
    expect(() => chooseCluster("A", histories, null, time(15))).toThrow("may belong to cluster a");
    expect(chooseCluster("A", histories, "b", time(15)).clusterId).toBe("b");
    expect(chooseCluster("A", histories, null, time(35)).clusterId).toBe("b");
  },
);

test("K3: a parent does not answer for a time that has expired in its successor", () => {
  const names = [base("a", 2, 2), log("a", 3, 20, 3, 20), origin("a", 5, 20), base("b", 30, 60)];
  const all = catalogueOf(
    names.map((each) => ({ name: formatObjectName(each), size: 1, modifiedMs: ms(90) })),
  );
  expect(() => chooseCluster("A", all, null, time(35))).toThrow("may belong to cluster b");
});

test("K3: an undo takes no time at which only another cluster was writing", () => {
  const names = [base("a", 2, 2), log("a", 3, 20, 3, 20), log("a", 21, 21, 50, 50), log("b", 7, 9, 32, 40)];
  const all = catalogueOf(names.map((each) => ({ name: formatObjectName(each), size: 1 })));
  const own = all.filter(({ clusterId }) => clusterId === "a");
  expect(() => chooseCluster("A", own, null, time(35), ms(99), all)).toThrow("may belong to cluster b");
  expect(chooseCluster("A", own, null, time(10), ms(99), all).clusterId).toBe("a");
});

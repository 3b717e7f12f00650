import { expect, test } from "bun:test";
import { readArchivedHistory } from "../../../src/backup/archive/archive-objects.ts";
import type { LogObject } from "../../../src/backup/archive/catalogue.ts";
import { MissingArchiveKeyError } from "../../../src/backup/objects/encryption.ts";
import { MissingObjectError } from "../../../src/backup/objects/object-store.ts";
import { redundantLogObjects, mergeLogs } from "../../../src/backup/maintenance/merging.ts";
import { ObjectIntegrityChecker } from "../../../src/backup/maintenance/object-checks.ts";
import { RaftKvError } from "../../../src/base/errors.ts";
import { VirtualTime } from "../../virtual-time.ts";
import { memoryArchive, puts, SampleCluster, tracedCluster } from "../archive/sample-archive.ts";

const rangeOf = ({ firstIndex, index }: LogObject): string => `${firstIndex}-${index}`;
const numbers = (first: number, last: number): number[] =>
  Array.from({ length: last - first + 1 }, (_, at) => first + at);

/** Three clusters write to one folder. `other` has another second entry, and `untraced` is of release 0.3. */
function setUp() {
  const { raw, store } = memoryArchive();
  const time = new VirtualTime();
  const checks = new ObjectIntegrityChecker(store, time.log);
  const clusters = {
    own: tracedCluster(store).write(...puts(...numbers(1, 20))),
    other: tracedCluster(store).write(...puts(1, 99, ...numbers(3, 20))),
    untraced: new SampleCluster(store).write(...puts(...numbers(1, 20))),
  };
  /** `ranges` is such as "1-4 other:5-6". */
  async function upload(ranges: string): Promise<void> {
    for (const [, who = "own", first, last] of ranges.matchAll(/(?:(\w+):)?(\d+)-(\d+)/g))
      await clusters[who as keyof typeof clusters].log(Number(first), Number(last));
  }
  return { raw, store, time, checks, upload, list: () => readArchivedHistory(store, "one") };
}

const singles = (first: number, last: number, who = "own"): string =>
  numbers(first, last)
    .map((at) => `${who}:${at}-${at}`)
    .join(" ");

test.each([
  ["seven objects", singles(1, 7), ""],
  ["eight objects", singles(1, 8), "1-8"],
  ["overlapping objects", `1-2 2-3 ${singles(4, 9)}`, "1-9"],
  ["objects that others make needless", `1-2 2-3 3-4 4-4 ${singles(5, 9)}`, ""],
  ["a gap", `${singles(1, 8)} ${singles(10, 17)}`, "1-8 10-17"],
  ["two histories", `${singles(1, 4)} ${singles(5, 8, "other")}`, "1-4 5-8"],
  ["objects of two releases", `${singles(1, 1, "untraced")} ${singles(2, 8)}`, "2-8"],
])("what is merged of %s", async (_, ranges, merged) => {
  const { raw, store, checks, upload, list } = setUp();
  await upload(ranges);
  raw.nowMs = () => 1;
  await mergeLogs({ store, integrityChecker: checks, namesOfLogsAtSizeLimit: new Set() }, await list());
  const written = (await list()).objects
    .filter((each) => each.kind === "log")
    .filter(({ modifiedMs }) => modifiedMs === 1);
  expect(written.map(rangeOf).join(" ")).toBe(merged);
});

test.each([
  [1, 100_000, "2-10 11-20"],
  [9, 2 ** 21, "1-8 11-20"],
])("a merge ends at a base, and leaves out object %d with %d bytes", async (large, size, merged) => {
  const { store, checks, upload, list } = setUp();
  await upload(singles(1, 20));
  await new SampleCluster(store).write(...puts(...numbers(1, 10))).base();
  const history = await list();
  Object.assign(history.objects[large - 1] ?? {}, { size });
  await mergeLogs({ store, integrityChecker: checks, namesOfLogsAtSizeLimit: new Set() }, history);
  const logs = (await list()).objects.filter((each) => each.kind === "log");
  expect(
    logs
      .filter(({ firstIndex, index }) => firstIndex < index)
      .map(rangeOf)
      .join(" "),
  ).toBe(merged);
});

test.each([
  ["3-3 4-5 6-9 9-9 3-9 10-10", "3-3 4-5 6-9 9-9"],
  ["3-6 7-10 6-7", "6-7"],
  ["3-6 8-11 6-8", ""],
  ["3-5 6-8 4-7", ""],
  ["3-3 other:4-5 6-7 other:8-9 3-9", "3-3 6-7"],
  ["untraced:4-5 3-9", "4-5"],
  ["untraced:3-9 3-9", "3-9"],
])("K5: of the objects %s, larger ones of the same history replace %p", async (ranges, replaced) => {
  const { checks, upload, list } = setUp();
  await upload(ranges);
  const groups = await Array.fromAsync(redundantLogObjects(checks, await list(), () => true));
  expect(groups.flat().map(rangeOf).toSorted().join(" ")).toBe(replaced);
});

test.each([
  [
    "gone",
    new MissingObjectError(memoryArchive().raw, "x"),
    { faults: 0, hasFailed: false, reads: 2, lines: 0 },
  ],
  ["locked", new MissingArchiveKeyError("x"), { faults: 1, hasFailed: false, reads: 2, lines: 0 }],
  ["unreadable", new RaftKvError("io", "x"), { faults: 1, hasFailed: true, reads: 2, lines: 0 }],
  ["damaged", new RaftKvError("corruption", "x"), { faults: 1, hasFailed: false, reads: 1, lines: 1 }],
])("an object that is %s replaces none", async (_, error, expected) => {
  const { raw, time, checks, upload, list } = setUp();
  await upload("3-3 3-9");
  const history = await list();
  raw.callLog.length = 0;
  raw.beforeCall = () => Promise.reject(error);
  for (let round = 0; round < 2; round++)
    expect(await Array.fromAsync(redundantLogObjects(checks, history, () => true))).toEqual([]);
  expect({
    faults: checks.damagedOrUnreadableObjects.size,
    hasFailed: checks.firstObjectStoreError !== null,
    reads: raw.callLog.length,
    lines: time.lines.length,
  }).toEqual(expected);
});

import { expect, test } from "bun:test";
import { prefixKeyRange, singleKeyRange, type KeyRange } from "../../../../src/engine/kv/key-range.ts";
import { NO_LEASE } from "../../../../src/engine/kv/key-version.ts";
import { prefixSizes } from "../../../../src/engine/kv/sizes/prefix-sizes.ts";
import type {
  SizeBreakdownUnderPrefix,
  PrefixSizesQuery,
} from "../../../../src/engine/kv/sizes/size-types.ts";
import { runAllSteps } from "../../../../src/engine/kv/steps.ts";
import { FULL_KEY_RANGE, RevisionStore } from "../../../../src/engine/kv/store/revision-store.ts";

const QUERY: PrefixSizesQuery = {
  prefix: "",
  range: FULL_KEY_RANGE,
  containing: "",
  separator: "/",
  limit: 100,
  byName: false,
  withoutDeleted: false,
};

/** Sets keys to values of so many bytes, each in a revision of its own. null deletes the key. */
function write(
  store: RevisionStore,
  ...writes: readonly (readonly [string, number | null])[]
): RevisionStore {
  for (const [key, length] of writes) {
    if (length === null)
      runAllSteps(store.writer.deleteRange(singleKeyRange(key), store.newWorkBudget(), () => {}));
    else store.writer.put(key, "v".repeat(length), NO_LEASE);
    store.writer.commitTransaction();
  }
  return store;
}

function sample(): RevisionStore {
  const store = write(new RevisionStore(), ["/a/x/1", 4], ["/a/x/2", 4], ["/a/x/2", 14], ["/a", 0]);
  return write(store, ["/gone/1", 93], ["/gone/1", null], ["b:\xff", 2]);
}

function sizesOf(
  store: RevisionStore,
  query: Partial<PrefixSizesQuery> = {},
  readable: KeyRange[] | null = null,
): SizeBreakdownUnderPrefix {
  return runAllSteps(prefixSizes(store, { ...QUERY, ...query }, readable));
}

function rows({ children }: SizeBreakdownUnderPrefix): readonly string[] {
  return children.map(({ name, size }) => `${name} ${size.keys} ${size.bytes} ${size.historyBytes}`);
}

test("children have their keys, bytes and history, the largest first", () => {
  const sizes = sizesOf(sample());
  expect(rows(sizes)).toEqual(["/gone/ 0 0 107", "/a/ 2 30 10", "b:\xff 1 5 0", "/a 1 2 0"]);
  expect(sizes.children.map(({ stem }) => stem)).toEqual(["/gone/", "/a/x/", "b:\xff", "/a"]);
  expect(sizes.total).toMatchObject({ keys: 4, bytes: 37, historyBytes: 117 });
});

test("a query chooses the keys, the separator and the order", () => {
  const store = sample();
  expect(rows(sizesOf(store, { prefix: "/a" }))).toEqual(["/a/x/ 2 30 10", "/a 1 2 0"]);
  expect(rows(sizesOf(store, { prefix: "b:\xff" }))).toEqual(["b:\xff 1 5 0"]);
  expect(rows(sizesOf(store, { containing: "x/2" }))).toEqual(["/a/ 1 20 10"]);
  expect(rows(sizesOf(store, { range: { start: "a", end: null }, separator: ":" }))).toEqual(["b: 1 5 0"]);
  const first = sizesOf(store, { byName: true, withoutDeleted: true, limit: 2 });
  expect([rows(first), first.otherChildren]).toEqual([["/a 1 2 0", "/a/ 2 30 10"], 1]);
});

test("compacted history does not count, whether it is freed or not", () => {
  const store = sample();
  store.compact(store.revision);
  do expect(rows(sizesOf(store))).toEqual(["/a/ 2 30 0", "b:\xff 1 5 0", "/a 1 2 0"]);
  while (store.spaceReclaimer.reclaimStep(false) !== null);
});

test("only readable keys count, and once if rights overlap", () => {
  const sizes = sizesOf(sample(), {}, [
    singleKeyRange("b:\xff"),
    singleKeyRange("/a/x/1"),
    prefixKeyRange("/a/"),
  ]);
  expect([rows(sizes), sizes.total.keys, sizes.partial]).toEqual([["/a/ 2 30 10", "b:\xff 1 5 0"], 3, true]);
});

test("of many children, the largest are returned with the sum of the others", () => {
  const store = new RevisionStore();
  for (let n = 0; n < 1000; n++) write(store, [`${1000 + n}`, (n * 7) % 1000]);
  const { children, others, otherChildren } = sizesOf(store, { limit: 3 });
  expect(children.map(({ size }) => size.bytes)).toEqual([1003, 1002, 1001]);
  expect([otherChildren, others.keys, others.bytes]).toEqual([997, 997, 503_500 - 3006]);
});

test("long names shorten the answer", () => {
  const store = new RevisionStore();
  for (let n = 0; n < 9; n++) write(store, [`${n}`.repeat(200_000), n]);
  const { children, otherChildren } = sizesOf(store);
  expect([children.map(({ name }) => name[0]), otherChildren]).toEqual([["8", "7"], 7]);
});

test("steps end within the versions of one key, and later writes and compactions change nothing", () => {
  const store = sample();
  for (let n = 0; n < 3 * store.maxKeysPerStep; n++) write(store, ["/hot", 1]);
  const expected = sizesOf(store);
  expect(rows(expected)[0]).toBe(`/hot 1 5 ${5 * (3 * store.maxKeysPerStep - 1)}`);
  const steps = prefixSizes(store, QUERY, null);
  for (let step = 0; step < 2; step++) {
    expect(steps.next().done).toBe(false);
    write(store, ["/hot", 9], ["b:\xff", null], ["new", 1]).compact(store.revision);
    while (store.spaceReclaimer.reclaimStep(false) !== null);
  }
  expect(runAllSteps(steps)).toEqual(expected);
  expect(store.usage.pinCount).toBe(0);
});

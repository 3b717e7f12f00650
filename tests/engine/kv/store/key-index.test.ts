import { expect, test } from "bun:test";
import { singleKeyRange, type KeyRange } from "../../../../src/engine/kv/key-range.ts";
import { runAllSteps } from "../../../../src/engine/kv/steps.ts";
import { KeyTable } from "../../../../src/engine/kv/store/key-table.ts";
import { FULL_KEY_RANGE, RevisionStore } from "../../../../src/engine/kv/store/revision-store.ts";
import { EVERY_KEY } from "../command-arbitrary.ts";
import { paceOf, rangeIn, tidy } from "../stores.ts";
import { longTest } from "../../../long-test.ts";
import { Random } from "../../../../src/base/random.ts";

const COUNT = 3000;
const keyOf = (number: number): string => String(number).padStart(4, "0");
const ALL = Array.from({ length: COUNT }, (_, number) => keyOf(number));
const ORDERS = {
  ascending: ALL,
  descending: ALL.toReversed(),
  scattered: ALL.map((_, number) => keyOf((number * 1103) % COUNT)),
};

/** Sets the keys, or removes them from the index. */
function change(store: RevisionStore, keys: readonly string[], value: string | null): void {
  for (const key of keys) {
    if (value === null) runAllSteps(store.writer.deleteRange(singleKeyRange(key), paceOf(store), () => {}));
    else store.writer.put(key, value, 0n);
  }
  store.writer.commitTransaction();
  store.writer.put("0000", "", 0n);
  store.writer.commitTransaction();
  store.compact(store.revision);
  tidy(store);
}

longTest.each(Object.entries(ORDERS))(
  "the index keeps keys that are set and deleted in %s order",
  (_, keys) => {
    const [store, expected] = [new RevisionStore(), new Set<string>()];
    const steps = [
      ["a", 0, 3000],
      [null, 700, 2100],
      ["b", 600, 1500],
      [null, 0, 1000],
      [null, 0, 3000],
      ["c", 0, 2000],
    ] as const;
    const ranges: readonly KeyRange[] = [FULL_KEY_RANGE, { start: "0256", end: "2500" }];
    for (const [value, from, to] of steps) {
      const changed = keys.filter((each) => each >= keyOf(from) && each < keyOf(to));
      change(store, changed, value);
      for (const key of changed) expected[value === null ? "delete" : "add"](key);
      expected.add("0000");
      expect(keys.map((key) => store.get(key) !== null)).toEqual(keys.map((key) => expected.has(key)));
      for (const range of ranges) {
        const sorted = [...expected]
          .filter((key) => key >= range.start && key < (range.end ?? "a"))
          .toSorted();
        const listed = (order: "ascending" | "descending"): readonly string[] =>
          Array.from(rangeIn(store, { ...EVERY_KEY, range, order }).versions, ({ key }) => key);
        expect([listed("ascending"), listed("descending").toReversed()]).toEqual([sorted, sorted]);
        expect(store.keyIndex.count(range)).toEqual({ live: sorted.length, all: sorted.length });
      }
    }
  },
);

test("a visit finds each key that stays once, while leaves are divided and removed", () => {
  const store = new RevisionStore();
  change(store, ALL, "");
  const staying = new Set([...ALL.slice(0, 200), ...ALL.slice(1500)]);
  const found: string[] = [];
  for (let rest: KeyRange | null = FULL_KEY_RANGE; rest !== null;) {
    const visited: string[] = [];
    rest = store.keyIndex.visit(rest, 50, false, (id) => visited.push(store.versionWithValue(id).key) > 0);
    const stayed = visited.filter((key) => staying.has(key));
    found.push(...stayed);
    change(
      store,
      stayed.flatMap((key) => [..."abc"].map((suffix) => key + suffix)),
      "",
    );
    if (stayed.includes("0100")) change(store, ALL.slice(200, 1500), null);
  }
  expect(found).toEqual([...staying]);
});

test("a key that was just read is found after it has moved, and not after it is gone", () => {
  const store = new RevisionStore();
  const valuesOf = (keys: readonly string[]) => keys.map((key) => store.get(key)?.value);
  const late = ALL.slice(2800);
  change(store, late, "a");
  expect(valuesOf(late)).toEqual(late.map(() => "a"));
  change(store, ALL.slice(2790, 2800), "b");
  expect(valuesOf(late)).toEqual(late.map(() => "a"));
  // The leaves still have these keys behind their ends.
  change(store, late.slice(20).toReversed(), null);
  expect(valuesOf(late)).toEqual(late.map((_, at) => (at < 20 ? "a" : undefined)));
  change(store, late, "c");
  expect(valuesOf(late)).toEqual(late.map(() => "c"));
  expect(store.keyCount).toBe(211);
});

test("keys that differ only long before their end are told apart", () => {
  const store = new RevisionStore();
  const keys = ["a", "b", "c"].map((first) => first + "x".repeat(200));
  for (const key of keys.slice(0, 2)) change(store, [key], key.slice(0, 1));
  expect([...keys, ...keys].map((key) => store.get(key)?.value)).toEqual([
    "a",
    "b",
    undefined,
    "a",
    "b",
    undefined,
  ]);
});

test.each([
  [5, 5],
  [512, 513],
])("a key of %d bytes leaves no trace in the next key of its cell, of %d", (before, after) => {
  const keys = new KeyTable();
  const ref = keys.add("a".repeat(before));
  keys.free(ref);
  expect(keys.add("b".repeat(after))).toBe(ref);
  expect(keys.keyString(ref)).toBe("b".repeat(after));
});

test.each([
  { length: 3000, stride: 7 },
  { length: 100_000, stride: 1021 },
])("a comparison of long keys finds their first difference, wherever it is: %j", ({ length, stride }) => {
  const keys = new KeyTable();
  const key = "\xe0".repeat(length);
  const ref = keys.add(key);
  for (let at = 0; at < key.length; at += stride) {
    const others = ["a", "\xff"].map((byte) => key.slice(0, at) + byte + key.slice(at + 1));
    const orders = [...others, key.slice(0, at)].map((other) => keys.compare(ref, other, at >> 2));
    expect(orders).toEqual([at + 1, ~at, at + 1]);
  }
  expect(keys.compare(ref, key)).toBe(0);
});

test("keys of changing lengths do not pile up empty buffers, and the remaining keys stay whole", () => {
  const keys = new KeyTable();
  const random = new Random(1);
  const kept = new Map<number, string>();
  for (const length of [1, 30, 100, 300, 1000, 30, 100]) {
    const texts = Array.from({ length: Math.min(5000, 400_000 / length) }, (_, at) =>
      String(at).padEnd(length, "x"),
    );
    const added = texts.map((text) => [keys.add(text), text, random.int(0, 1e9)] as const);
    const [survivor, ...others] = added.toSorted((one, other) => one[2] - other[2]);
    if (survivor !== undefined) kept.set(survivor[0], survivor[1]);
    expect(added.filter(([ref, text]) => keys.keyString(ref) !== text)).toEqual([]);
    for (const [ref] of others) keys.free(ref);
    // One is the null buffer, and one is being filled.
    expect(keys.bufferCount).toBeLessThanOrEqual(kept.size + 2);
  }
  expect([...kept.keys()].map((ref) => keys.keyString(ref))).toEqual([...kept.values()]);
});

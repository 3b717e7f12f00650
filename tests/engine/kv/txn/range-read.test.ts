import { expect, test } from "bun:test";
import { readRange, revisionRefusal } from "../../../../src/engine/kv/txn/range-read.ts";
import { RevisionStore } from "../../../../src/engine/kv/store/revision-store.ts";
import type { RangeOperation } from "../../../../src/engine/kv/txn/transaction.ts";
import { EVERY_KEY } from "../command-arbitrary.ts";
import { outcomeIn, rangeIn } from "../stores.ts";
import { WorkBudget } from "../../../../src/engine/kv/steps.ts";

/** Returns a store after these puts, one per revision from 2 on. The last character of each is its value. */
function storeAfter(puts: readonly string[]): RevisionStore {
  const store = new RevisionStore();
  for (const put of puts) {
    store.writer.put(put.slice(0, -1), put.slice(-1), 0n);
    store.writer.commitTransaction();
  }
  return store;
}

// "+" stands for `more`.
test.each<[Partial<RangeOperation>, string]>([
  [{}, "a3 b4 c2 d1"],
  [{ revision: 3 }, "b0 d1"],
  [{ limit: 1 }, "a3 +"],
  [{ limit: 4 }, "a3 b4 c2 d1"],
  [{ countOnly: true }, ""],
  [{ keysOnly: true, limit: 2 }, "a b +"],
  [{ order: "descending", limit: 1 }, "d1 +"],
  [{ order: "ascending", sortBy: "value", limit: 1 }, "d1 +"],
  [{ order: "ascending", sortBy: "value", keysOnly: true }, "d c a b"],
  [{ order: "ascending", sortBy: "createRevision" }, "b4 d1 a3 c2"],
  [{ order: "ascending", sortBy: "modRevision" }, "d1 a3 c2 b4"],
  [{ order: "descending", sortBy: "version" }, "b4 a3 c2 d1"],
  [{ order: "ascending", sortBy: "createRevision", limit: 1 }, "b4 +"],
  [{ order: "descending", sortBy: "createRevision", limit: 1 }, "c2 +"],
  [{ order: "descending", sortBy: "createRevision", limit: 1, maxCreateRevision: 4 }, "a3 +"],
  [{ order: "ascending", sortBy: "version", limit: 1 }, "a3 +"],
  [{ order: "ascending", sortBy: "modRevision", limit: 1, minModRevision: 7 }, ""],
  [{ minModRevision: 4, maxModRevision: 5 }, "a3 c2"],
  [{ minCreateRevision: 3, maxCreateRevision: 4 }, "a3 d1"],
  // Without an order or a bound, etcd applies the limit before it sorts.
  [{ sortBy: "value", limit: 1 }, "a3 +"],
  [{ sortBy: "value", limit: 1, minModRevision: 1 }, "d1 +"],
])("a range with %j is %p", (options, expected) => {
  const { versions, more, count } = rangeIn(storeAfter(["b0", "d1", "a3", "c2", "b4"]), {
    ...EVERY_KEY,
    ...options,
  });
  expect(
    Array.from(versions, ({ key, value }) => key + (versions.includedFields === "all" ? value : "")).join(
      " ",
    ) + (more ? " +" : ""),
  ).toBe(expected);
  expect(count).toBe(options.revision === undefined ? 4 : 2);
});

test("W3: the revisions from the compacted one to the present one can be read", () => {
  const refusals = [0, 2, 3, 5, 6].map((at) => revisionRefusal({ compactedRevision: 3, revision: 5 }, at));
  expect(refusals).toEqual([null, "compacted", null, null, "futureRevision"]);
});

test("I4: many keys are read and sorted in steps, a page in one, and equal ones stay in order", () => {
  const puts = Array.from({ length: 2048 }, (_, at) => `${1000 + at}${at % 3}`);
  const store = storeAfter(puts);
  const byValue = { ...EVERY_KEY, order: "ascending", sortBy: "value" } as const;
  const pauses = (operation: RangeOperation): number =>
    [...readRange(store, operation, store.revision, new WorkBudget(256))].length;
  expect([pauses({ ...EVERY_KEY, order: "ascending", limit: 1 }), pauses(EVERY_KEY)]).toEqual([0, 8]);
  expect(pauses(byValue)).toBeGreaterThan(16);
  expect(Array.from(rangeIn(store, byValue).versions, ({ key, value }) => key + value)).toEqual(
    [..."012"].flatMap((value) => puts.filter((put) => put.endsWith(value))),
  );
});

/** Deletes all keys, and returns how often that has paused. */
function pausesOfDeleting(store: RevisionStore): number {
  const { length } = [...store.writer.deleteRange(EVERY_KEY.range, new WorkBudget(16), () => {})];
  store.writer.commitTransaction();
  return length;
}

test("I4: deleting a range pauses among many keys, also if they are deleted already, and not among a few", () => {
  expect(pausesOfDeleting(storeAfter(["a1", "b2"]))).toBe(0);
  const store = storeAfter(Array.from({ length: 200 }, (_, at) => `${at}v`));
  expect(pausesOfDeleting(store)).toBeGreaterThan(1);
  expect(store.keyCount).toBe(0);
  expect(pausesOfDeleting(store)).toBeGreaterThan(1);
});

test("the metric of ranges counts those that a transaction runs, but not its comparisons", () => {
  const store = storeAfter(["a1"]);
  outcomeIn(store, {
    kind: "transaction",
    compare: [{ range: EVERY_KEY.range, field: "version", relation: "equal", operand: 1 }],
    success: [EVERY_KEY, { kind: "put", key: "b", value: "", lease: 0n, wantsFormer: false }, EVERY_KEY],
    failure: [EVERY_KEY],
  });
  expect(store.operationCounts.rangeReads).toBe(2);
});

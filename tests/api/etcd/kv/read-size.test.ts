import { expect, spyOn, test } from "bun:test";
import { sizeOfRead, slotForRead } from "../../../../src/api/etcd/kv/read-size.ts";
import { memoryShares, sharesOfBudget } from "../../../../src/base/process/memory-shares.ts";
import { MAX_RESULT_KEYS, maxResultKeysInMemory } from "../../../../src/engine/kv/commands/admission.ts";
import { prefixKeyRange, singleKeyRange } from "../../../../src/engine/kv/key-range.ts";
import { NO_LEASE } from "../../../../src/engine/kv/key-version.ts";
import { runAllSteps } from "../../../../src/engine/kv/steps.ts";
import { RevisionStore } from "../../../../src/engine/kv/store/revision-store.ts";
import { unconditionalTxn, type RangeOperation } from "../../../../src/engine/kv/txn/transaction.ts";
import { EVERY_KEY } from "../../../engine/kv/command-arbitrary.ts";

const KEYS = 2000;
const MIB = 1024 * 1024;

function filledStore(): RevisionStore {
  const store = new RevisionStore();
  for (let n = 0; n < KEYS; n++) store.writer.put(`k${n}`, "", NO_LEASE);
  store.writer.commitTransaction();
  return store;
}

test.each<[string, Partial<RangeOperation>, boolean]>([
  ["one key", { range: singleKeyRange("k1") }, false],
  ["a short prefix", { range: prefixKeyRange("k19") }, false],
  ["a count", { countOnly: true }, false],
  ["a page", { limit: 500 }, false],
  ["all keys", {}, true],
  ["the first key by value", { limit: 1, sortBy: "value", order: "ascending" }, true],
])("I4: whether a read of %s is large work is known from the index", (_, fields, isLarge) => {
  const store = filledStore();
  const slot = slotForRead(sizeOfRead(store, { ...EVERY_KEY, ...fields }, store.revision));
  expect(slot !== null).toBe(isLarge);
});

test("I3: a read counts the keys that were deleted after its revision, also by an unfinished entry", () => {
  const store = filledStore();
  const { revision } = store;
  runAllSteps(store.writer.deleteRange(EVERY_KEY.range, store.newWorkBudget(), () => {}));
  expect(sizeOfRead(store, EVERY_KEY, revision).keys).toBe(KEYS);
  store.writer.commitTransaction();
  expect(sizeOfRead(store, { ...EVERY_KEY, revision }, store.revision).keys).toBe(KEYS);
  expect(sizeOfRead(store, { ...EVERY_KEY, revision, range: prefixKeyRange("k199") }, 3).keys).toBe(11);
  expect(sizeOfRead(store, EVERY_KEY, store.revision).keys).toBe(0);
});

test("I3: a transaction needs the keys of all its ranges, but only one sort", () => {
  const store = filledStore();
  const sorted = { ...EVERY_KEY, sortBy: "value", order: "ascending" } as const;
  const { sortBytes } = sizeOfRead(store, sorted, store.revision);
  const transaction = unconditionalTxn([sorted, sorted, EVERY_KEY]);
  expect(sizeOfRead(store, transaction, store.revision)).toEqual({ keys: 3 * KEYS, sortBytes });
});

test("I3: only a small member lowers the limit on the result of a transaction", () => {
  using shares = spyOn(memoryShares, "get");
  shares.mockReturnValue(sharesOfBudget(72 * MIB));
  expect(maxResultKeysInMemory()).toBe(4.5 * MIB);
  shares.mockReturnValue(sharesOfBudget(600 * MIB));
  expect(maxResultKeysInMemory()).toBe(MAX_RESULT_KEYS);
});

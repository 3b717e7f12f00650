/** What questions about a range cost. store-double.test.ts checks their answers. */
import { expect, spyOn, test } from "bun:test";
import { isInRange, prefixKeyRange, singleKeyRange } from "../../../../src/engine/kv/key-range.ts";
import { NO_LEASE } from "../../../../src/engine/kv/key-version.ts";
import { runAllSteps, WorkBudget } from "../../../../src/engine/kv/steps.ts";
import { RevisionStore } from "../../../../src/engine/kv/store/revision-store.ts";
import { countKeysAt } from "../../../../src/engine/kv/store/store-queries.ts";
import { EVERY_KEY } from "../command-arbitrary.ts";
import { changesFrom, changesIn, paceOf, tidy } from "../stores.ts";

/** Returns a store after a put of each key, one per revision from 2 on. */
function storeAfter(keys: readonly string[], store = new RevisionStore()): RevisionStore {
  for (const key of keys) {
    store.writer.put(key, "", NO_LEASE);
    store.writer.commitTransaction();
  }
  return store;
}

function listed(count: number, keyOf: (at: number) => string): string[] {
  return Array.from({ length: count }, (_, at) => keyOf(at));
}

/** Returns how many numbers an action reads from the rows of versions. */
function rowReads({ versions }: RevisionStore, action: () => void): number {
  const spies = [spyOn(versions, "getFloat64"), spyOn(versions, "get")];
  action();
  const reads = spies.reduce((sum, spy) => sum + spy.mock.calls.length, 0);
  for (const spy of spies) spy.mockRestore();
  return reads;
}

test("I4: a count at an old revision pauses after many changes, and not after a few", () => {
  const store = storeAfter(Array.from({ length: 1000 }, (_, at) => `${at}`));
  const pauses = (revision: number): number =>
    [...countKeysAt(store, EVERY_KEY.range, revision, new WorkBudget(16))].length;
  expect(pauses(store.revision - 3)).toBe(0);
  expect(pauses(11)).toBeGreaterThan(1);
  expect(runAllSteps(countKeysAt(store, EVERY_KEY.range, 11, new WorkBudget(16)))).toBe(10);
});

test("I4: the changes of a key with many versions are not all looked at before the first one is read", () => {
  const versions = 5000;
  const store = storeAfter(Array.from({ length: versions }, () => "k"));
  const changes = store.findChangesInKeyRange(singleKeyRange("k"), 2, paceOf(store));
  expect(rowReads(store, () => changes[Symbol.iterator]().next())).toBeLessThan(100);
  expect(changesIn(store, singleKeyRange("k"), 2).length).toBe(versions);
});

test("I4: the changes of a quiet prefix cost neither all its keys nor the history of other keys", () => {
  const store = storeAfter(listed(5000, (at) => `quiet/${at}`));
  const since = store.revision + 1;
  storeAfter([...listed(10_000, (at) => `${"az"[at % 2]}${at % 50}`), "quiet/25"], store);
  let keys: string[] = [];
  const read = (): unknown =>
    (keys = changesIn(store, prefixKeyRange("quiet/"), since).map(({ key }) => key));
  expect(rowReads(store, read)).toBeLessThan(3000);
  expect(keys).toEqual(["quiet/25"]);
});

test.each([1, 8, 64])("the changes of a range are those of the history, in steps of %d keys", (stepKeys) => {
  const store = new RevisionStore();
  store.segments.tuning = { ...store.segments.tuning, stepKeys };
  store.keyIndex.maxKeysPerLeaf = 4;
  for (let n = 0; n < 1500; n++) {
    const key = n % 23 < 2 ? `m${(n * n) % 37}` : `${"az"[n % 2]}${n % 11}`;
    if (n % 5 === 0) runAllSteps(store.writer.deleteRange(singleKeyRange(key), paceOf(store), () => {}));
    else store.writer.put(key, "", NO_LEASE);
    // The last transaction is still running.
    if (n % 3 === 0 && n < 1450) store.writer.commitTransaction();
  }
  for (const range of ["m", "m1", "m36", "n", "a"].map(prefixKeyRange)) {
    for (let since = 2; since <= store.revision; since += 59) {
      const wanted = changesFrom(store, since).filter(({ key }) => isInRange(key, range));
      expect(changesIn(store, range, since).map(({ id }) => id)).toEqual(wanted.map(({ id }) => id));
    }
  }
});

test("I4: only the first reader of an old version passes all later ones", () => {
  const store = storeAfter(listed(5000, () => "k"));
  store.getAtRevision("k", 2);
  for (const revision of [2, 700, 4000])
    expect(rowReads(store, () => store.versionIdAt("k", revision))).toBeLessThan(50);
});

test("old versions are found in any order, while their key changes and older ones are freed", () => {
  const store = new RevisionStore();
  for (let round = 0; round < 6; round++) {
    const [oldest, key] = [store.revision + 1, `k${round >> 1}`];
    storeAfter(
      listed(300, () => key),
      store,
    );
    const check = (from: number): void => {
      const count = oldest + 300 - from;
      const revisions = Array.from({ length: count }, (_, n) => from + ((n * 131 + 170) % count));
      expect(revisions.map((revision) => store.getAtRevision(key, revision)?.modRevision)).toEqual(revisions);
    };
    check(oldest);
    const unpin = store.pin(oldest);
    store.compact(oldest + 100);
    check(oldest);
    unpin();
    tidy(store);
    if (round % 2 === 1) runAllSteps(store.writer.deleteRange(singleKeyRange(key), paceOf(store), () => {}));
    storeAfter(
      listed(200, () => "other"),
      store,
    );
    check(oldest + 100);
  }
});

test("the length of a key is known without reading the key", () => {
  const store = storeAfter(["three"]);
  expect(store.numericField(store.versionIdAt("three", Infinity) ?? expect.unreachable(), "keyLength")).toBe(
    5,
  );
});

/** What questions about a range cost. store-double.test.ts checks their answers. */
import { expect, spyOn, test } from "bun:test";
import { singleKey } from "../../../../src/engine/kv/key-range.ts";
import { NO_LEASE } from "../../../../src/engine/kv/key-version.ts";
import { complete, Pace } from "../../../../src/engine/kv/steps.ts";
import { RevisionStore } from "../../../../src/engine/kv/store/revision-store.ts";
import { changesOf, countAt } from "../../../../src/engine/kv/store/store-queries.ts";
import { EVERY_KEY } from "../command-arbitrary.ts";

/** Returns a store after a put of each key, one per revision from 2 on. */
function storeAfter(keys: readonly string[]): RevisionStore {
  const store = new RevisionStore();
  for (const key of keys) {
    store.put(key, "", NO_LEASE);
    store.commit();
  }
  return store;
}

test("I4: a count at an old revision pauses after many changes, and not after a few", () => {
  const store = storeAfter(Array.from({ length: 1000 }, (_, at) => `${at}`));
  const pauses = (revision: number): number =>
    [...countAt(store, EVERY_KEY.range, revision, new Pace(16))].length;
  expect(pauses(store.revision - 3)).toBe(0);
  expect(pauses(11)).toBeGreaterThan(1);
  expect(complete(countAt(store, EVERY_KEY.range, 11, new Pace(16)))).toBe(10);
});

test("I4: the changes of a key with many versions are not all looked at before the first one is read", () => {
  const versions = 5000;
  const store = storeAfter(Array.from({ length: versions }, () => "k"));
  const rowReads = spyOn(store.versions, "wide");
  const changes = changesOf(store, singleKey("k"), 2);
  expect(rowReads.mock.calls.length).toBeLessThan(versions / 2);
  rowReads.mockRestore();
  expect([...changes].length).toBe(versions);
});

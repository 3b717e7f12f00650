import { expect, test } from "bun:test";
import { NO_LEASE } from "../../../src/engine/kv/key-version.ts";
import { RevisionStore } from "../../../src/engine/kv/store/revision-store.ts";
import { ChangeList } from "../../../src/engine/watch/change-list.ts";

/** Returns these revisions of a key that has changed in each from 2 to 6. */
function changesAt(revisions: readonly number[], compactedRevision = 0): ChangeList {
  const store = new RevisionStore();
  for (let revision = 2; revision <= 6; revision++) {
    store.writer.put("a", `v${revision}`, NO_LEASE);
    store.writer.commitTransaction();
  }
  const list = new ChangeList(store, compactedRevision);
  for (const revision of revisions) list.add(store.history.firstChangeSince(revision));
  return list;
}

test("a list has the changes that were added, and can be cut at any revision", () => {
  const list = changesAt([2, 3, 5, 6]);
  expect([list.length, list.firstRevision, list.lastRevision]).toEqual([4, 2, 6]);
  expect(list.withoutChangesBefore(2)).toBe(list);
  const rests = [3, 4, 6, 7].map((first) =>
    Array.from(list.withoutChangesBefore(first), ({ modRevision }) => modRevision),
  );
  expect(rests).toEqual([[3, 5, 6], [5, 6], [6], []]);
});

test("a change of the compacted revision has no former version, even before that is freed", () => {
  const list = changesAt([4, 5], 4);
  const formers = Array.from(list, (change) => list.previousVersionId(change));
  expect(formers.map((id) => id && list.store.keyVersionById(id).value)).toEqual([null, "v4"]);
});

test("lists are equal if they have the same changes, and show the same former versions", () => {
  const list = changesAt([2, 3, 5]);
  const listOf = (changes: readonly number[], compactedRevision = 0): ChangeList => {
    const other = new ChangeList(list.store, compactedRevision);
    for (const revision of changes) other.add(list.store.history.firstChangeSince(revision));
    return other;
  };
  const others = [
    listOf([2, 3, 5]),
    listOf([2, 3]),
    listOf([2, 3, 6]),
    listOf([2, 3, 5], 2),
    changesAt([2, 3, 5]),
  ];
  expect(others.map((other) => list.equals(other))).toEqual([true, false, false, false, false]);
});

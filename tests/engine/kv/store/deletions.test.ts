import { expect, test } from "bun:test";
import { prefixKeyRange } from "../../../../src/engine/kv/key-range.ts";
import { NO_LEASE } from "../../../../src/engine/kv/key-version.ts";
import { FrozenStore } from "../../../../src/engine/kv/store/frozen-store.ts";
import { RevisionStore } from "../../../../src/engine/kv/store/revision-store.ts";
import { SegmentLoader } from "../../../../src/engine/kv/store/segment-loader.ts";
import { changesFrom, paceOf, tidy } from "../stores.ts";

/** Returns a store after two deletions of 100 keys, with puts after each. Small segments make it postpone their records. */
function storeAfterDeletions(segmentBytes: number): RevisionStore {
  const store = new RevisionStore();
  store.segments.tuning = { segmentBytes, chunkBytes: 64, stepKeys: 3 };
  for (let n = 0; n < 200; n++) store.writer.put(`${"ab"[n % 2]}${n}`, "value", NO_LEASE);
  store.writer.commitTransaction();
  for (const prefix of ["a", "b"]) {
    for (const _ of store.writer.deleteRange(prefixKeyRange(prefix), paceOf(store), () => {}))
      store.spaceReclaimer.reclaimStep(true);
    store.writer.put("same revision", "", NO_LEASE);
    store.writer.commitTransaction();
    store.writer.put("b99", "again", NO_LEASE);
    store.writer.commitTransaction();
  }
  return store;
}

function contentOf(store: RevisionStore): unknown {
  const changes = changesFrom(store, 0).map(({ key, modRevision, version }) => [key, modRevision, version]);
  return [changes, store.keyCount, store.liveAndHistoryBytes, store.history.retainedBytes];
}

function reloaded(store: RevisionStore): RevisionStore {
  const { segments, oldestChangeRevision, revision, compactedRevision } = new FrozenStore(store, "segments");
  const copy = new RevisionStore();
  copy.setRevisionsAfterLoad(revision, compactedRevision);
  for (const { segment, info } of segments ?? []) {
    const bytes = Buffer.alloc(info.keys.size);
    segment.keys.readInto(bytes, 0, bytes.length, 0);
    expect(info.recordCount).toBeGreaterThan(0);
    expect(new SegmentLoader(copy, info, oldestChangeRevision).consumeKeysFileBytes(bytes)).toBe(
      bytes.length,
    );
  }
  copy.setRevisionsAfterLoad(revision, compactedRevision);
  return copy;
}

test("a checkpoint right after a large deletion has all its records, before those of later changes", () => {
  const [postponed, plain] = [storeAfterDeletions(500), storeAfterDeletions(1e6)];
  expect([postponed.keyDeleter.hasDeferredTombstones, plain.keyDeleter.hasDeferredTombstones]).toEqual([
    true,
    false,
  ]);
  expect(contentOf(reloaded(postponed))).toEqual(contentOf(plain));
  expect(contentOf(postponed)).toEqual(contentOf(plain));
});

test("a large deletion that is compacted at once is recorded before it is freed", () => {
  const stores = [storeAfterDeletions(500), storeAfterDeletions(1e6)] as const;
  for (const store of stores) {
    store.compact(store.revision);
    tidy(store);
  }
  expect(contentOf(reloaded(stores[0]))).toEqual(contentOf(stores[1]));
  expect(stores[0].segments.totalBytes).toBeLessThan(500);
});

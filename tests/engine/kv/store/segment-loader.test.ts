import { expect, test } from "bun:test";
import { NO_LEASE } from "../../../../src/engine/kv/key-version.ts";
import { RevisionStore } from "../../../../src/engine/kv/store/revision-store.ts";
import { SegmentLoader } from "../../../../src/engine/kv/store/segment-loader.ts";
import { RECORD_HEADER_BYTES, writeRecordHeader } from "../../../../src/engine/kv/store/value-segment.ts";

const RECORD_BYTES = RECORD_HEADER_BYTES + 1;

/** Returns a version with a key of one byte and an empty value. */
function record(key: string, modRevision: number): Buffer {
  const bytes = Buffer.alloc(RECORD_BYTES, key);
  writeRecordHeader(bytes, 0, {
    modRevision,
    createRevision: 1,
    version: 1,
    lease: NO_LEASE,
    valueLength: 0,
    valueChecksum: 0,
    keyLength: 1,
  });
  return bytes;
}

/** The store is at revision 9, and its history begins at 5. `dead` has a bit for each record. */
function loading(
  isBase: boolean,
  records: number,
  dead = 0,
): { store: RevisionStore; loader: SegmentLoader } {
  const store = new RevisionStore();
  store.setRevisionsAfterLoad(9, 5);
  const [keys, values] = [
    { size: records * RECORD_BYTES, checksum: 0 },
    { size: 0, checksum: 0 },
  ];
  return {
    store,
    loader: new SegmentLoader(
      store,
      {
        predatesRetainedHistory: isBase,
        recordCount: records,
        keys,
        values,
        deadRecordBitmap: Buffer.of(dead),
      },
      5,
    ),
  };
}

test("takes whole records only, skips dead ones, and is complete after the last", () => {
  const { store, loader } = loading(false, 3, 0b010);
  const bytes = Buffer.concat([record("a", 5), record("b", 6), record("c", 9)]);
  expect([loader.consumeKeysFileBytes(bytes.subarray(0, -1)), loader.isComplete]).toEqual([
    2 * RECORD_BYTES,
    false,
  ]);
  expect([loader.consumeKeysFileBytes(bytes.subarray(2 * RECORD_BYTES)), loader.isComplete]).toEqual([
    RECORD_BYTES,
    true,
  ]);
  expect(["a", "b", "c"].map((key) => store.get(key)?.modRevision)).toEqual([5, undefined, 9]);
  expect(loader.consumeKeysFileBytes(record("d", 9))).toBeNull();
});

test.each<[string, boolean, Buffer[]]>([
  ["revision 0", true, [record("a", 0)]],
  ["a revision after that of the store", false, [record("a", 10)]],
  ["a revision that is no integer", false, [record("a", 5.5)]],
  ["a change in a base segment", true, [record("a", 5)]],
  ["a key twice before the history", true, [record("a", 2), record("a", 3)]],
  ["changes out of order", false, [record("a", 7), record("b", 6)]],
])("refuses %s", (_, isBase, records) => {
  expect(loading(isBase, records.length).loader.consumeKeysFileBytes(Buffer.concat(records))).toBeNull();
});

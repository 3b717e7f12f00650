import { expect, test } from "bun:test";
import { NO_LEASE } from "../../../../src/engine/kv/key-version.ts";
import { FULL_KEY_RANGE, RevisionStore } from "../../../../src/engine/kv/store/revision-store.ts";
import { SegmentLoader } from "../../../../src/engine/kv/store/segment-loader.ts";
import { BlockingSegmentReader } from "../../../../src/engine/storage/values/segment-reading.ts";

/** Records cross the ends of the reader's buffer, and one is larger than it. */
const KEYS = [50_000, 1, 100_000, 300_000, 2, 90_000].map((length, at) => String(at).repeat(length));

/** Returns the keys of a store that is loaded from a keys file after `change`. */
function loadedKeys(change: (file: Buffer) => Buffer): unknown[] {
  const store = new RevisionStore();
  for (const key of KEYS) store.writer.put(key, "", NO_LEASE);
  store.writer.commitTransaction();
  const copy = new RevisionStore();
  copy.setRevisionsAfterLoad(store.revision, 0);
  for (const segment of store.segments.all()) {
    const whole = Buffer.alloc(segment.keys.size);
    segment.keys.readInto(whole, 0, whole.length, 0);
    const bytes = change(whole);
    const file = {
      size: bytes.length,
      read: () => Promise.reject(new Error("a start reads at once")),
      readInto: (target: Uint8Array, at: number, maxBytes: number, offset: number) =>
        bytes.subarray(offset, offset + maxBytes).copy(target, at),
      close: async () => {},
    };
    const info = segment.info();
    new BlockingSegmentReader().load(
      new SegmentLoader(copy, info, 2),
      { path: "keys", file, startOffset: 0 },
      info.keys,
    );
  }
  return [...copy.versionsAt(FULL_KEY_RANGE, store.revision)].map((version) => version?.key);
}

test("a start loads keys of any length", () => {
  expect(loadedKeys((file) => file)).toEqual(KEYS);
});

test("G6: a start refuses a keys file that is changed or cut short", () => {
  expect(() => loadedKeys((file) => file.fill("x", 100, 101))).toThrow("the checksum does not match");
  expect(() => loadedKeys((file) => file.subarray(0, -1))).toThrow("the file is cut short");
});

test("G6: a start stops at an invalid record, before it has read enough to verify the checksum", () => {
  expect(() => loadedKeys((file) => file.fill(0))).toThrow("do not fit its checkpoint");
});

import { expect, test } from "bun:test";
import { NO_LEASE } from "../../../../src/engine/kv/key-version.ts";
import { RevisionStore } from "../../../../src/engine/kv/store/revision-store.ts";
import type { SegmentSet } from "../../../../src/engine/kv/store/segment-set.ts";

/** Returns one segment whose write buffers are partly filled, with no I/O pending. */
function withBufferedRecord(): SegmentSet {
  const { writer, segments } = new RevisionStore();
  writer.put("a", "1", NO_LEASE);
  writer.commitTransaction();
  expect([segments.takeSegmentsToFlush(), segments.hasPendingIo]).toEqual([[], false]);
  return segments;
}

test("the buffers of a sealed segment are due to be written, although they are not full", () => {
  const segments = withBufferedRecord();
  segments.seal(0);
  expect(segments.hasPendingIo).toBe(true);
  expect(segments.takeSegmentsToFlush()).toHaveLength(1);
});

test("a replaced store writes no buffers to the segments that are being closed", () => {
  const segments = withBufferedRecord();
  segments.seal(0);
  segments.markAllForClosing();
  expect(segments.takeClosableSegments()).toHaveLength(1);
  expect(segments.takeSegmentsToFlush()).toHaveLength(0);
});

import { expect, test } from "bun:test";
import {
  readRecordHeader,
  RECORD_HEADER_BYTES,
  writeRecordHeader,
} from "../../../../src/engine/kv/store/value-segment.ts";

test.each([0n, 1n, 1n << 32n, -1n, -(1n << 63n)])("a record keeps the lease %p", (lease) => {
  const head = {
    modRevision: 7,
    createRevision: 6,
    version: 2,
    lease,
    valueLength: 5,
    valueChecksum: 4,
    keyLength: 3,
  };
  const bytes = Buffer.alloc(1 + RECORD_HEADER_BYTES, 0xff);
  writeRecordHeader(bytes, 1, head);
  expect(readRecordHeader(bytes, 1)).toEqual(head);
});

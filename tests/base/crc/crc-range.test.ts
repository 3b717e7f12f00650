import { expect, test } from "bun:test";
import { crc32 } from "node:zlib";
import { crcOfRange } from "../../../src/base/crc/crc-range.ts";

test("the CRC-32 of a range is that of its bytes, whatever was summed before", () => {
  const bytes = Buffer.from(Array.from({ length: 3000 }, (_, at) => (at * at + (at >> 8)) & 0xff));
  for (const length of [2000, 1025, 1024, 1023, 256, 1, 0, 256, 1024]) {
    for (const start of [0, 7, 900])
      expect(crcOfRange(bytes, start, start + length)).toBe(crc32(bytes.subarray(start, start + length)));
  }
});

import { expect, test } from "bun:test";
import { crc32c, crc32cOverwritingInput } from "../../../src/base/crc/crc32c.ts";

test("CRC-32C has the values of RFC 3720, wherever the bytes are split", () => {
  const ascending = Buffer.from(Array.from({ length: 32 }, (_, n) => n));
  expect([Buffer.alloc(32), Buffer.alloc(32, 0xff)].map((bytes) => crc32c(bytes))).toEqual([
    0x8a9136aa, 0x62a8ab43,
  ]);
  for (let at = 0; at <= 32; at++)
    expect(crc32c(ascending.subarray(at), crc32c(ascending.subarray(0, at)))).toBe(0x46dd794e);
});

test("the checksum in place is the same, around the length from which it clears words", () => {
  for (const length of [0, 3, 21_100, 21_103, 21_104, 21_105, 24_171, 100_002]) {
    const bytes = Uint8Array.from({ length }, (_, at) => Math.imul(at + length, 0x9e3779b1) >>> 24);
    const expected = crc32c(bytes, 0xfedcba98);
    expect(crc32cOverwritingInput(bytes, 0xfedcba98)).toBe(expected);
  }
});

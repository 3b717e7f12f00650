import { expect, test } from "bun:test";
import { crc32c } from "../../../src/base/crc/crc32c.ts";

test("CRC-32C has the values of RFC 3720, wherever the bytes are split", () => {
  const ascending = Buffer.from(Array.from({ length: 32 }, (_, n) => n));
  expect([Buffer.alloc(32), Buffer.alloc(32, 0xff)].map((bytes) => crc32c(bytes))).toEqual([
    0x8a9136aa, 0x62a8ab43,
  ]);
  for (let at = 0; at <= 32; at++)
    expect(crc32c(ascending.subarray(at), crc32c(ascending.subarray(0, at)))).toBe(0x46dd794e);
});

test("a long input has the checksum of its short parts, and stays unchanged", () => {
  const aroundFolding = [5290, 5291, 5292, 5307];
  const aroundBlocks = [65_535, 65_536, 65_537, 65_547, 125_792, 200_003];
  for (const length of [...aroundFolding, ...aroundBlocks]) {
    const bytes = Uint8Array.from(
      { length: length + 1 },
      (_, at) => Math.imul(at + length, 0x9e3779b1) >>> 24,
    );
    const unaligned = bytes.subarray(1);
    const whole = crc32c(unaligned, 0xfedcba98);
    let expected = 0xfedcba98;
    for (let at = 0; at < length; at += 1000) expected = crc32c(unaligned.subarray(at, at + 1000), expected);
    expect(whole).toBe(expected);
  }
});

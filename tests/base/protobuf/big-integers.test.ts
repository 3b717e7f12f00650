import { expect, test } from "bun:test";
import { MessageCursor } from "../../../src/base/protobuf/message-cursor.ts";
import { MessageWriter } from "../../../src/base/protobuf/message-writer.ts";

function groupsOf(value: bigint): number[] {
  const rest = BigInt.asUintN(64, value);
  return rest < 0x80n ? [Number(rest)] : [Number(rest & 0x7fn) | 0x80, ...groupsOf(rest >> 7n)];
}

test("integers around each power of two are written in groups of 7 bits, and read back exactly", () => {
  for (let bits = 0n; bits <= 64n; bits++) {
    const power = 1n << bits;
    for (const value of [power - 1n, power, power + 1n, -power, 0x5a3c_96e1_7b2d_48f7n % power]) {
      const writer = new MessageWriter();
      writer.writeBigInt(value);
      const bytes = writer.toBuffer(0);
      expect([...bytes]).toEqual(groupsOf(value));
      expect(new MessageCursor(bytes).readBigInt()).toBe(BigInt.asIntN(64, value));
    }
  }
});

import { expect, test } from "bun:test";
import { bytesTag, integerTag, MessageCursor } from "../../../src/base/protobuf/message-cursor.ts";
import { encodeMessage } from "../../../src/base/protobuf/message-writer.ts";

test("find moves to the next field with a tag, and to the end if there is none", () => {
  const cursor = new MessageCursor(
    encodeMessage([
      [1, "a"],
      [2, 5],
      [1, "b"],
      [2, 6],
    ]),
  );
  expect([cursor.seekToTag(integerTag(2)), cursor.readInteger()]).toEqual([true, 5]);
  expect([cursor.seekToTag(integerTag(2)), cursor.readInteger()]).toEqual([true, 6]);
  expect([cursor.seekToTag(bytesTag(1)), cursor.nextTag()]).toEqual([false, null]);
});

test("the largest integer keeps its sign when it is written again", () => {
  const largest = new MessageCursor(encodeMessage([[1, 2n ** 63n - 1n]]));
  largest.nextTag();
  const again = new MessageCursor(encodeMessage([[1, largest.readInteger()]]));
  again.nextTag();
  expect(again.readInteger()).toBeGreaterThan(2 ** 62);
});

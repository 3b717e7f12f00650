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
  expect([cursor.find(integerTag(2)), cursor.integer()]).toEqual([true, 5]);
  expect([cursor.find(integerTag(2)), cursor.integer()]).toEqual([true, 6]);
  expect([cursor.find(bytesTag(1)), cursor.nextTag()]).toEqual([false, null]);
});

test("the largest integer keeps its sign when it is written again", () => {
  const largest = new MessageCursor(encodeMessage([[1, 2n ** 63n - 1n]]));
  largest.nextTag();
  const again = new MessageCursor(encodeMessage([[1, largest.integer()]]));
  again.nextTag();
  expect(again.integer()).toBeGreaterThan(2 ** 62);
});

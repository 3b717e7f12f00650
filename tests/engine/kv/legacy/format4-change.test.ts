import { expect, test } from "bun:test";
import { MessageCursor } from "../../../../src/base/protobuf/message-cursor.ts";
import { decodeChange, encodeChange } from "../../../../src/engine/kv/legacy/format4-change.ts";
import { versionOf } from "../stores.ts";

const LONG = "v".repeat(64);

test.each([
  ["a long value that stays is left out", LONG, LONG, null],
  ["a long value that changes is written", LONG, `${LONG}!`, LONG],
  ["a short value that stays is written", "v", "v", "v"],
])("%s", (_, before, after, value) => {
  const bytes = encodeChange(versionOf("a", after, 7), versionOf("a", before, 4));
  expect(decodeChange(new MessageCursor(bytes))).toEqual({
    revision: 7,
    key: "a",
    previousVersion: { value, createRevision: 1, modRevision: 4, version: 1, lease: 0n },
  });
});

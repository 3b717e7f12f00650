import { expect, test } from "bun:test";
import { isEmptyRange, isInRange, prefixKeyRange, onlyKeyOf } from "../../../src/engine/kv/key-range.ts";

test("a range contains its start but not its end, and is empty if it does not end after its start", () => {
  expect([..."abcd"].filter((key) => isInRange(key, { start: "b", end: "d" }))).toEqual(["b", "c"]);
  expect(["a", "b", "c", null].filter((end) => isEmptyRange({ start: "b", end }))).toEqual(["a", "b"]);
});

test("a range has a single key only if it ends with the next possible one", () => {
  const ends = ["a\0", "ab", "b\0", "a\0\0", null];
  expect(ends.map((end) => onlyKeyOf({ start: "a", end }))).toEqual(["a", null, null, null, null]);
});

test.each([
  ["a", "b"],
  ["a\xff\xff", "b"],
  ["\xffa", "\xffb"],
  ["\xff\xff", null],
  ["", null],
])("the keys with the prefix %j end before %j", (start, end) => {
  expect(prefixKeyRange(start)).toEqual({ start, end });
});

// An algorithm with quadratic time would need hours.
test("a prefix with megabytes of 0xff does not block the member", () => {
  const run = "\xff".repeat(4_000_000);
  expect(prefixKeyRange(`${run}a`).end === `${run}b`).toBe(true);
});

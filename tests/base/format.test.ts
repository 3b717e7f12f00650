import { expect, test } from "bun:test";
import { formatDuration, pluralize } from "../../src/base/format.ts";

test.each([
  [0.123, "0.12 ms"],
  [312.4, "312 ms"],
  [999.9, "1 s"],
  [4920, "4.92 s"],
  [90_000, "1.5 min"],
  [864e5, "1 d"],
])("%d ms are shown as %s", (ms, text) => {
  expect(formatDuration(ms)).toBe(text);
});

test("only a count of one has the singular", () => {
  expect([0, 1, 1200].map((count) => pluralize(count, "key"))).toEqual(["0 keys", "1 key", "1,200 keys"]);
});

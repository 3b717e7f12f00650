import { expect, test } from "bun:test";
import { parseAmount } from "../../src/web/dashboard/load/limit-calls.ts";

test("the form for a limit reads sizes with units, and counts without", () => {
  const sizes = ["0", " 20 MB ", "1.5GiB", "2k", "7 B"].map((text) => parseAmount("bytes", text));
  expect(sizes).toEqual([0, 20e6, 1.5 * 2 ** 30, 2000, 7]);
  expect(parseAmount("writesPerSecond", "200")).toBe(200);
  for (const text of ["-1", "1e3", "1.5", "1MB"])
    expect(() => parseAmount("keys", text)).toThrow("not a whole number");
  expect(() => parseAmount("readBytesPerSecond", "20 Mbit")).toThrow("not a size");
});

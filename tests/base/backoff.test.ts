import { expect, test } from "bun:test";
import { backoffMs } from "../../src/base/backoff.ts";

test("the delay doubles up to its limit, and stays there after any number of failures", () => {
  const delays = [0, 1, 2, 3, 4, 5000].map((failures) => backoffMs({ firstMs: 10, maxMs: 50 }, failures));
  expect(delays).toEqual([0, 10, 20, 40, 50, 50]);
});

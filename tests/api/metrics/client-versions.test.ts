import { expect, test } from "bun:test";
import { ClientVersionCounts } from "../../../src/api/metrics/client-versions.ts";

function countsAfter(
  calls: readonly (readonly [version: string | null, isUnary: boolean])[],
): Record<string, number> {
  const counts = new ClientVersionCounts();
  for (const [version, isUnary] of calls) counts.count({ header: () => version }, isUnary);
  return Object.fromEntries(
    counts.samples().map(([labels, count]) => [Object.values(labels).join(" "), count]),
  );
}

test("calls are counted by their client's version", () => {
  expect(
    countsAfter([
      ["3.6", true],
      ["3.6", true],
      ["3.6", false],
      [null, true],
    ]),
  ).toEqual({
    "3.6 unary": 2,
    "3.6 stream": 1,
    "unknown unary": 1,
    "unknown stream": 0,
  });
});

test("clients cannot create time series without end", () => {
  const many = Array.from({ length: 1000 }, (_, n) => [`3.${n}`, true] as const);
  const counts = countsAfter([["x".repeat(65), true], ["\xff", true], ...many]);
  expect([Object.keys(counts).length, counts["3.0 unary"], counts["other unary"]]).toEqual([130, 1, 939]);
});

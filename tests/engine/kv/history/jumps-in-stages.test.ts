import { expect, test } from "bun:test";
import { TimeSearch } from "../../../../src/engine/kv/history/time-search.ts";

const [START_MS, HOUR] = [Date.UTC(2026, 2, 1), 3_600_000];

test.each([[[0, 1, 2, 0]], [[0, -2, -2, -1, -1, 0]]])(
  "H7: with clocks that are wrong by %j hours, a time in between is in doubt",
  (errors) => {
    const search = new TimeSearch(START_MS + 2500);
    for (const [at, hours] of errors.entries()) search.add(at + 1, START_MS + 1000 * at + hours * HOUR);
    const { first, last, isCertain } = search.result(START_MS + 3 * HOUR);
    expect([isCertain, first <= 3, last >= 3]).toEqual([false, true, true]);
  },
);

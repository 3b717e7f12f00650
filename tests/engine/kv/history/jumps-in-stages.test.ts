import { expect, test } from "bun:test";
import { PointInTimeSearch } from "../../../../src/engine/kv/history/time-search.ts";

const [START_MS, HOUR] = [Date.UTC(2026, 2, 1), 3_600_000];

test.each([[[0, 1, 2, 0]], [[0, -2, -2, -1, -1, 0]]])(
  "H7: with clocks that are wrong by %j hours, a time in between is in doubt",
  (errors) => {
    const search = new PointInTimeSearch(START_MS + 2500);
    for (const [at, hours] of errors.entries())
      search.addTimestamp(at + 1, START_MS + 1000 * at + hours * HOUR);
    const { first, last, isUnambiguous } = search.result(START_MS + 3 * HOUR);
    expect([isUnambiguous, first <= 3, last >= 3]).toEqual([false, true, true]);
  },
);

test.each([
  ["ahead across idle periods", [0, 0, 1, 1, 1, 1, 1, 0]],
  ["behind across idle periods", [0, -1, -1, -1, -1, -1, 0, 0]],
  ["ahead from the start", [1, 1, 1, 1, 1, 1, 1, 0]],
])("H7: clocks that are %s cause no wrong answer", (_, errors) => {
  const hours = errors[0] === 0 ? [0, 0.1, 5, 5.1, 10, 10.1, 15, 15.1] : errors.map((__, at) => at / 10);
  const ask = (hour: number): ReturnType<PointInTimeSearch["result"]> => {
    const search = new PointInTimeSearch(START_MS + hour * HOUR + 1);
    for (const [at, each] of hours.entries())
      search.addTimestamp(at + 1, START_MS + (each + (errors[at] ?? 0)) * HOUR);
    return search.result(Infinity);
  };
  for (let hour = 0; hour < 16; hour += 1 / 64) {
    const { first, isUnambiguous } = ask(hour);
    if (isUnambiguous) expect([hour, first]).toEqual([hour, hours.filter((each) => each <= hour).length]);
  }
  expect(ask(8).isUnambiguous).toBe(true);
});

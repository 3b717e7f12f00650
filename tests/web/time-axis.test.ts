import { expect, test } from "bun:test";
import { timeAxisLabels, timeAxisTicks } from "../../src/web/dashboard/charts/time-axis.ts";

const NOON_MS = new Date(2027, 0, 9, 12).getTime();

function labelsOf(startMs: number, spanMs: number, widthPx: number): string[] {
  return timeAxisLabels(timeAxisTicks(startMs, startMs + spanMs, widthPx)).filter(Boolean);
}

test("five minutes in a narrow chart are labelled every two minutes", () => {
  expect(labelsOf(NOON_MS - 10_000, 300_000, 280)).toEqual(["12:00", "12:02", "12:04"]);
});

test("a day is labelled at round hours of the local time", () => {
  expect(labelsOf(NOON_MS + 1000, 86_400_000, 280)).toEqual(["18:00", "00:00", "06:00", "12:00"]);
});

test.each([175, 230, 280, 1100])(
  "a chart of %d pixels has at least two time labels, with room for them",
  (width) => {
    for (let spanMs = 5000; spanMs <= 86_400_000; spanMs = Math.ceil(spanMs * 1.05)) {
      const { length } = labelsOf(NOON_MS + 1, spanMs, width);
      expect(length, `${spanMs} ms`).toBeWithin(2, width / 43 + 1);
    }
  },
);

test("a chart without a length has no ticks", () => {
  expect(timeAxisTicks(NOON_MS + 1, NOON_MS + 1, 0)).toEqual([]);
});

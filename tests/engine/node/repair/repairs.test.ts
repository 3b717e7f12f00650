import { expect, test } from "bun:test";
import { RepairTracker } from "../../../../src/engine/node/repair/repairs.ts";

test("repairs are counted by kind, and the third within a day asks for another disk", () => {
  const lines: string[] = [];
  const write = (message: string): void => void lines.push(message);
  let nowMs = 0;
  const repairs = new RepairTracker({ warn: write, error: write }, { nowMs: () => nowMs });
  repairs.record({ what: "value", why: "", count: 5 });
  repairs.record({ what: "log", why: "" });
  expect(repairs.indicatesFailingDisk).toBe(false);
  repairs.record({ what: "value", why: "" });
  expect([repairs.countOf("value"), repairs.totalCount, repairs.indicatesFailingDisk]).toEqual([6, 7, true]);
  expect(lines.map((line) => line.includes("replace the disk"))).toEqual([false, false, true]);
  nowMs += 24 * 60 * 60 * 1000;
  expect(repairs.indicatesFailingDisk).toBe(false);
});

import { afterEach, expect, jest, spyOn, test } from "bun:test";
import { MemoryGauge } from "../../../src/base/process/memory-gauge.ts";
import {
  maxIndexBytesWithin,
  memoryBudgetWithin,
  sharesOfBudget,
} from "../../../src/base/process/memory-shares.ts";

const MIB = 2 ** 20;

afterEach(() => {
  jest.useRealTimers();
  jest.restoreAllMocks();
});

test("the budget is what the runtime and the index leave of the limit", () => {
  const limits = [16, 64, 128, 256, 1024, Infinity].map((limit) => limit * MIB);
  expect(limits.map((limit) => maxIndexBytesWithin(limit) / MIB)).toEqual([2, 8, 16, 32, 384, Infinity]);
  expect(limits.map((limit) => memoryBudgetWithin(limit) / MIB)).toEqual([16, 16, 72, 184, 600, Infinity]);
});

test("on a large machine, only the shares of long-lived things go on growing", () => {
  const shares = sharesOfBudget(memoryBudgetWithin(16 * 1024 * MIB));
  expect(shares).toMatchObject({ trafficBytes: 512 * MIB, logWindowBytes: 4 * MIB, queueBytes: 64 * MIB });
  expect(shares.maxConnections).toBeGreaterThan(100_000);
  expect(shares.openStreamBytes).toBeGreaterThan(1024 * MIB);
});

test("the gauge collects garbage before it reports a shortage, and sees its end without further calls", () => {
  jest.useFakeTimers();
  let [live, garbage] = [20, 30];
  const collect = spyOn(Bun, "gc").mockImplementation(() => void (garbage = 0));
  const gauge = new MemoryGauge(64 * MIB, () => (live + garbage) * MIB);
  const levelWith = (mebibytes: number) => {
    live = mebibytes;
    gauge.recordAllocation(MIB);
    return gauge.level;
  };
  expect([20, 42, 50, 50].map(levelWith)).toEqual(["enough", "short", "critical", "critical"]);
  expect(collect).toHaveBeenCalledTimes(3);
  live = 20;
  jest.advanceTimersByTime(100);
  expect(gauge.level).toBe("enough");
});

test("a large process with a few free gigabytes is not short of memory", () => {
  const gauge = new MemoryGauge(32 * 1024 * MIB, () => 30 * 1024 * MIB);
  gauge.recordAllocation(100 * MIB);
  expect(gauge.level).toBe("enough");
});

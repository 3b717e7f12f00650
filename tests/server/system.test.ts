import { expect, test, spyOn } from "bun:test";
import { gauge, collectProcessMetrics } from "../../src/base/observability/metrics.ts";
import { pause } from "../../src/base/clock.ts";
import { systemClock, REAL_OPERATING_SYSTEM } from "../../src/server/system.ts";

test("a timer with a delay of more than 25 days does not fire at once", async () => {
  let ended = false;
  const timer = systemClock.setTimer(2 ** 31, () => {
    ended = true;
  });
  await pause(systemClock, 50);
  timer.cancel();
  expect(ended).toBe(false);
});

test("without a free file descriptor, a status and the metrics have the last measured memory", () => {
  using rss = spyOn(process.memoryUsage, "rss").mockReturnValue(4711);
  expect(REAL_OPERATING_SYSTEM.residentBytes()).toBe(4711);
  rss.mockImplementation(() => {
    throw new Error("EMFILE");
  });
  expect(REAL_OPERATING_SYSTEM.residentBytes()).toBe(4711);
  expect(collectProcessMetrics()).toContainEqual(
    gauge("process_resident_memory_bytes", "Memory of the process.", 4711),
  );
});

test("the memory that counts against a limit leaves out the mapped executable", () => {
  expect(REAL_OPERATING_SYSTEM.anonymousMemoryBytes()).toBeWithin(
    1,
    REAL_OPERATING_SYSTEM.residentBytes() - 1_000_000,
  );
});

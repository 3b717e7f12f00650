import { expect, test } from "bun:test";
import { FsyncMonitor } from "../../../src/api/metrics/sync-watch.ts";

const FILE = "log-0000000000000001.bin";

test("one slow fsync is logged, and several make the disk slow until it recovers or has been idle", () => {
  const lines: unknown[] = [];
  let nowMs = 0;
  const watch = new FsyncMonitor({ warn: (_, fields) => void lines.push(fields) }, { nowMs: () => nowMs });
  const meter = watch.addFsyncMonitoringToMeter(`/data/${FILE}`, { recordAppend() {}, recordSync() {} });
  const after = (count: number, durationMs: number): number | null => {
    for (let done = 0; done < count; done++) meter.recordSync(durationMs);
    return watch.longestRecentFsyncMsIfDiskSlow;
  };
  expect([after(1, 200), after(1, 1200)]).toEqual([null, null]);
  expect(lines).toEqual([{ file: FILE, tookMs: 1200 }]);
  expect([after(1, 1100), after(10, 1), after(4, 200), after(1, 200)]).toEqual([1200, null, null, 200]);
  nowMs += 301_000;
  expect([watch.longestRecentFsyncMsIfDiskSlow, after(1, 200)]).toEqual([null, null]);
});

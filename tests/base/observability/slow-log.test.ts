import { expect, test } from "bun:test";
import { SlowLog } from "../../../src/base/observability/slow-log.ts";

test("a flood gives ten lines and a summary with the slowest of the rest, and the next period starts anew", () => {
  const lines: unknown[] = [];
  const timers: (() => void)[] = [];
  const log = new SlowLog(
    { warn: (_, fields) => void lines.push(fields) },
    "slow",
    (run) => void timers.push(run),
  );
  for (let at = 0; at < 1000; at++) log.add(at === 500 ? 9 : 1, () => ({ at }));
  expect([lines.length, timers.length]).toEqual([10, 1]);
  timers.pop()?.();
  log.add(1, () => ({ at: 1000 }));
  timers.pop()?.();
  expect(lines.slice(10)).toEqual([{ notLogged: 990, withinSeconds: 10, at: 500 }, { at: 1000 }]);
});

import { expect, test } from "bun:test";
import { codecOfNativeMessage } from "../../../src/net/wire/definition.ts";
import type { Limit } from "../../../src/net/wire/wire.ts";
import { SourceRateLimiter } from "../../../src/standby/rpc/budget.ts";
import { ALL_KEYS_REQUEST } from "../../../src/standby/rpc/calls.ts";
import { VirtualClock } from "../../engine/node/virtual-clock.ts";

const HOUR_MS = 3_600_000;

function agentBudget(clock: VirtualClock = new VirtualClock()): SourceRateLimiter {
  const budget = new SourceRateLimiter(clock, {
    readBytesPerSecond: 1e6,
    maxThrottleDelayMs: HOUR_MS,
    maxWatchBacklogBytes: 0,
  });
  budget.throttlesAllCalls = true;
  return budget;
}

/** Returns the seconds at which an agent may begin snapshots, if it is restarted after each. */
function snapshotTimes(count: number, bytes: number, areUsed: boolean): number[] {
  const clock = new VirtualClock();
  let saved = agentBudget().captureStateForSaving();
  return Array.from({ length: count }, () => {
    const budget = agentBudget(clock);
    budget.restoreState(saved, 0);
    clock.stall(Math.max(0, budget.timeUntilSnapshotAllowedMs(bytes, "keys")));
    budget.chargeSnapshot(bytes);
    if (areUsed) budget.resetSnapshotBackoff();
    saved = budget.captureStateForSaving();
    return clock.nowMs() / 1000;
  });
}

test("Y6: after four snapshots, the source sends 1 MB of them in a second", () => {
  expect(snapshotTimes(6, 102_400_000, true)).toEqual([0, 0, 0, 0, 100, 200]);
});

test("Y6: snapshots that achieve nothing slow down to one in an hour", () => {
  expect(snapshotTimes(8, 1000, false)).toEqual([0, 0, 25, 105, 425, 1705, 5305, 8905]);
});

test("downloads that break at once cost no more than those of a small source", () => {
  const budget = agentBudget();
  for (let count = 0; count < 2; count++) {
    budget.chargeSnapshot(1e9);
    budget.refundBytesNotDownloaded(1e9, 0);
  }
  expect(budget.timeUntilSnapshotAllowedMs(1e9, "keys")).toBe(25_000);
});

test("changes of users leave a snapshot for the keys", () => {
  const budget = agentBudget();
  while (budget.timeUntilSnapshotAllowedMs(0, "users") <= 0) {
    budget.chargeSnapshot(0);
    budget.resetSnapshotBackoff();
  }
  expect(budget.timeUntilSnapshotAllowedMs(0, "keys")).toBe(0);
});

test.each([
  ["calls", false, 1000, 1],
  ["log entries", true, 30, 1000],
])("%s wait after a burst, except those of a person", (_, isLogged, burst, eachMs) => {
  const budget = agentBudget();
  const waits = Array.from({ length: burst + 2 }, () => budget.chargeCallAndGetWaitMs(isLogged));
  expect(waits.filter((ms) => ms > 0)).toEqual([eachMs, 2 * eachMs]);
  budget.throttlesAllCalls = false;
  expect(budget.chargeCallAndGetWaitMs(isLogged)).toBeLessThanOrEqual(0);
  expect(budget.captureStateForSaving()).toMatchObject({
    calls: burst + 3,
    logEntries: isLogged ? burst + 3 : 0,
  });
});

test("a new agent inherits the totals once, and what is left of the debts", () => {
  const [former, next] = [agentBudget(), agentBudget()];
  former.chargeCallAndGetWaitMs(true);
  next.chargeCallAndGetWaitMs(false);
  next.restoreState(former.captureStateForSaving(), 400);
  next.restoreState(next.captureStateForSaving(), 0);
  expect(next.captureStateForSaving()).toMatchObject({ calls: 2, logEntries: 1, logEntriesMs: 600 });
});

test("sessions back off until one catches up", () => {
  const clock = new VirtualClock();
  const budget = agentBudget(clock);
  for (let count = 0; count < 20; count++) {
    clock.stall(budget.waitBeforeReconnectMs);
    budget.increaseReconnectBackoff();
  }
  expect(budget.waitBeforeReconnectMs).toBe(30_000);
  budget.resetReconnectBackoff();
  expect(budget.waitBeforeReconnectMs).toBe(0);
});

test("a comparison takes a tenth of the limits that its keys touch", () => {
  const budget = agentBudget();
  const none: Limit = codecOfNativeMessage("raft.Limit").decode(Buffer.alloc(0));
  budget.sourceRateLimits = [{ ...none, prefix: Buffer.from("b"), readBytesPerSecond: 1000 }];
  const rateOf = (key: string, end?: string): number =>
    budget.allowedReadRates({ key: Buffer.from(key), ...(end && { range_end: Buffer.from(end) }) }).bytes;
  expect([rateOf("b1"), rateOf("a", "b\0"), rateOf("a", "\0")]).toEqual([100, 100, 100]);
  expect([rateOf("a"), rateOf("a", "b"), rateOf("c", "\0")]).toEqual([1e6, 1e6, 1e6]);
  budget.chargeRead(ALL_KEYS_REQUEST, 200);
  expect(budget.waitBeforeNextReadMs).toBe(2000);
  budget.chargeRead(ALL_KEYS_REQUEST, 1e6);
  expect(budget.waitBeforeNextReadMs).toBe(2000 + HOUR_MS);
});

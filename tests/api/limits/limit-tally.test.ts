import { expect, test } from "bun:test";
import { LimitViolationTracker } from "../../../src/api/limits/limit-tally.ts";
import { createLogger } from "../../../src/base/observability/logger.ts";
import { QUOTA_KINDS, RATE_LIMIT_KINDS, type UsageLimit } from "../../../src/engine/kv/limits.ts";

const LIMIT: UsageLimit = { scope: "prefix", name: "/a/", keys: 1, writesPerSecond: 1, isDryRun: false };

function reached(limit: UsageLimit) {
  const now = { ms: 0, limits: [limit] };
  const tally = new LimitViolationTracker(() => now.limits, createLogger("test"), { nowMs: () => now.ms });
  tally.recordViolation(limit, "keys");
  return { now, tally };
}

test("a quota counts as refusing for a minute after its last refusal", () => {
  const { now, tally } = reached(LIMIT);
  expect([
    tally.wasAnyLimitRecentlyEnforced(QUOTA_KINDS),
    tally.wasAnyLimitRecentlyEnforced(RATE_LIMIT_KINDS),
  ]).toEqual([true, false]);
  now.ms = 1000;
  tally.recordViolation(LIMIT, "keys");
  now.ms = 60_999;
  expect(tally.wasAnyLimitRecentlyEnforced(QUOTA_KINDS)).toBe(true);
  now.ms = 61_000;
  expect(tally.wasAnyLimitRecentlyEnforced(QUOTA_KINDS)).toBe(false);
});

test("a dry run, a raised quota and a removed one refuse nothing", () => {
  expect(reached({ ...LIMIT, isDryRun: true }).tally.wasAnyLimitRecentlyEnforced(QUOTA_KINDS)).toBe(false);
  for (const limits of [[{ ...LIMIT, keys: 2 }], []]) {
    const { now, tally } = reached(LIMIT);
    now.limits = limits;
    expect(tally.wasAnyLimitRecentlyEnforced(QUOTA_KINDS)).toBe(false);
  }
});

test("with authentication, limits of one kind share a counter, which does not fall when one is removed", () => {
  const { now, tally } = reached(LIMIT);
  const other = { ...LIMIT, name: "/b/" };
  now.limits = [LIMIT, other];
  tally.recordViolation(other, "keys");
  const before = JSON.stringify(tally.metrics(true));
  expect(before).toContain('[{"scope":"prefix","measure":"keys","dry_run":"false"},2]');
  now.limits = [other];
  expect(JSON.stringify(tally.metrics(true))).toBe(before);
});

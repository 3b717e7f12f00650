/** Three members share their rates in virtual time. */
import { expect, test } from "bun:test";
import type { RateLimitedOperation } from "../../../src/api/limits/request-cost.ts";
import { MemberRateLimiter } from "../../../src/api/limits/rates.ts";
import { prefixKeyRange, singleKeyRange } from "../../../src/engine/kv/key-range.ts";
import type { UsageLimit } from "../../../src/engine/kv/limits.ts";
import { VirtualClock } from "../../engine/node/virtual-clock.ts";

const PUT: RateLimitedOperation = { isWrite: true, range: singleKeyRange("/a/k"), keyValueBytesIfKnown: 100 };
const DELETE: RateLimitedOperation = { isWrite: true, range: prefixKeyRange("/a/"), keyValueBytesIfKnown: 3 };
const SWEEP: RateLimitedOperation = { ...DELETE };
const LIST: RateLimitedOperation = { isWrite: false, range: prefixKeyRange("/"), keyValueBytesIfKnown: null };

function clusterWith(numbers: Partial<UsageLimit>) {
  const clock = new VirtualClock();
  const state = { served: [0, 0, 0], reached: 0, reports: 0, down: -1 };
  const tally = { recordViolation: () => void (state.reached += 1), warnThatQueueIsFull: () => {} };
  const members: MemberRateLimiter[] = [0, 1, 2].map(
    (id) =>
      new MemberRateLimiter({
        memberId: id,
        clock,
        limitViolationTracker: tally,
        broadcastUsage: (uses) => {
          state.reports += 1;
          for (const [to, other] of members.entries())
            if (to !== id && id !== state.down)
              clock.setTimer(2, () => other.receivePeerUsageReport(id, uses));
        },
      }),
  );
  const set = (changed: Partial<UsageLimit> | null): void => {
    const limit: UsageLimit = { scope: "prefix", name: "/a/", isDryRun: false, ...changed };
    for (const member of members) member.setLimits(changed === null ? [] : [limit]);
  };
  const call = (id: number, access: RateLimitedOperation, onPassed: () => void, user = "") => {
    const reservation =
      members[id]?.createReservation(
        { accessesByTxnBranch: [[access]], priority: access === DELETE ? 1 : access === SWEEP ? 2 : 0 },
        () => user,
      ) ?? null;
    if (reservation?.acquireOrEnqueue(onPassed) !== false) onPassed();
    return reservation;
  };
  const repeat = (id: number, access: RateLimitedOperation, answerBytes: number): void => {
    const reservation = call(id, access, () =>
      clock.setTimer(3, () => {
        reservation?.chargeResponseBytes(answerBytes);
        reservation?.finish();
        if (id !== state.down) state.served[id] = (state.served[id] ?? 0) + 1;
        repeat(id, access, answerBytes);
      }),
    );
  };
  const flood = (ids: readonly number[], access: RateLimitedOperation, answerBytes = 0): void => {
    for (const id of ids) for (let client = 0; client < 10; client++) repeat(id, access, answerBytes);
  };
  const servedIn = async (ms: number): Promise<number> => {
    state.served.fill(0);
    await clock.advance(ms);
    return state.served.reduce((sum, each) => sum + each);
  };
  set(numbers);
  return { clock, members, state, set, call, flood, servedIn };
}

test.each([
  [{ writesPerSecond: 200 }, [0], PUT, 5, 1000],
  [{ writesPerSecond: 200 }, [0, 1, 2], PUT, 5, 1000],
  [{ writesPerSecond: 2 }, [0, 1, 2], PUT, 30, 60],
  [{ writeBytesPerSecond: 5000 }, [0, 1], PUT, 10, 500],
  [{ readsPerSecond: 50 }, [0, 1, 2], LIST, 10, 500],
  [{ readBytesPerSecond: 50_000_000 }, [0, 1, 2], LIST, 10, 500],
  [{ readBytesPerSecond: 500_000 }, [0, 1, 2], LIST, 90, 45],
])("Q3: %j holds within 10 percent for floods at %j", async (numbers, ids, access, seconds, expected) => {
  const { flood, servedIn, state } = clusterWith(numbers);
  flood(ids, access, 1_000_000);
  expect(Math.abs((await servedIn(seconds * 1000)) / expected - 1)).toBeLessThan(0.1);
  for (const id of ids) expect(state.served[id]).toBeGreaterThan(expected / ids.length / 2);
});

test("Q3: floods of large lists at all members pass evenly, and not in waves", async () => {
  const { flood, servedIn } = clusterWith({ readBytesPerSecond: 20_000_000 });
  flood([0, 1, 2], LIST, 1_000_000);
  expect(await servedIn(20)).toBe(3);
  await servedIn(1000);
  for (let span = 0; span < 200; span++) expect(await servedIn(20)).toBeLessThan(3);
});

test("Q3: the others get the whole rate when a member is down", async () => {
  const { flood, servedIn, state } = clusterWith({ writesPerSecond: 100 });
  flood([0, 1, 2], PUT);
  await servedIn(1000);
  state.down = 2;
  expect(Math.abs((await servedIn(5000)) - 500)).toBeLessThan(50);
});

test("Q3: calls pass in order, one that leaves frees its place, and reports end with the calls", async () => {
  const { clock, call, state } = clusterWith({ writesPerSecond: 1 });
  const order: number[] = [];
  const reservations = [0, 1, 2, 3].map((n) => call(0, PUT, () => order.push(n)));
  reservations[1]?.cancelAndRefund();
  await clock.advance(2000);
  expect([order, state.reached]).toEqual([[0, 2, 3], 3]);
  expect(clock.timerCount).toBe(0);
});

test.each([null, { writesPerSecond: 1000 }, { writesPerSecond: 1, isDryRun: true }])(
  "Q3: waiting calls pass at once when the limit becomes %j",
  async (changed) => {
    const { clock, call, set } = clusterWith({ writesPerSecond: 1 });
    let passed = 0;
    for (let n = 0; n < 20; n++) call(0, PUT, () => (passed += 1));
    set(changed);
    await clock.advance(0);
    expect(passed).toBe(20);
  },
);

test("a dry run only counts, and other keys and users have no rate", () => {
  const { call, set, state } = clusterWith({ writesPerSecond: 1, isDryRun: true });
  let passed = 0;
  for (let n = 0; n < 5; n++) call(0, PUT, () => (passed += 1));
  expect([passed, state.reached]).toEqual([5, 4]);
  expect(call(0, { ...PUT, range: singleKeyRange("/a0") }, () => {})).toBeNull();
  set({ scope: "user", name: "batch", writesPerSecond: 1 });
  expect(["batch", "web"].map((user) => call(0, PUT, () => {}, user) !== null)).toEqual([true, false]);
});

test("the use of a rate includes the calls that a dry run lets pass", async () => {
  const { clock, call, members } = clusterWith({ writesPerSecond: 1, isDryRun: true });
  for (let n = 0; n < 30; n++) call(0, PUT, () => {});
  await clock.advance(1000);
  const limit: UsageLimit = { scope: "prefix", name: "/a/", isDryRun: true };
  expect(members.map((member) => member.usagePerSecond(limit, "writesPerSecond"))).toEqual([10, 0, 0]);
});

test("Q3: a flood of deletions keeps to the rate, and leaves a part of it to other writes", async () => {
  const { clock, state, flood } = clusterWith({ writesPerSecond: 100 });
  flood([0, 1], DELETE);
  flood([2], { ...DELETE });
  await clock.advance(10_000);
  expect(state.served.reduce((sum, each) => sum + each)).toBeWithin(950, 1050);
  expect(state.served[2]).toBeGreaterThan(200);
});

test("Q3: the deletion of a range overtakes those of single keys", async () => {
  const { clock, call, flood } = clusterWith({ writesPerSecond: 1 });
  flood([0], DELETE);
  let hasPassed = false;
  call(0, SWEEP, () => (hasPassed = true));
  await clock.advance(10);
  expect(hasPassed).toBe(true);
});

test("Q3: a deletion helps no read past its rate", async () => {
  const { clock, members, flood } = clusterWith({ readsPerSecond: 1 });
  flood([0], LIST);
  let hasPassed = false;
  members[0]
    ?.createReservation({ accessesByTxnBranch: [[DELETE, LIST]], priority: 1 }, () => "")
    ?.acquireOrEnqueue(() => (hasPassed = true));
  await clock.advance(3000);
  expect(hasPassed).toBe(false);
});

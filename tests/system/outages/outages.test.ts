import { expect, test } from "bun:test";
import { Downtime, lengthOf, pausesIn } from "./run/pause.ts";
import type { Outcome } from "./run/worker.ts";
import { KIND_NAMES, kindNamed, scheduleOf } from "./schedule.ts";
import { safetyGoals, timeGoals, type Goal, type Pair } from "./verdict.ts";

const SMOOTH: Outcome = {
  pauseMs: 0,
  ownPauseMs: 0,
  memberPauseMs: 0,
  failedCalls: 0,
  lostWrites: 0,
  lateMs: 0,
  exits: 0,
  stuck: null,
  logs: "",
};

function pair(etcd: Partial<Outcome>, ours: Partial<Outcome>, kind: string = "reboot"): Pair {
  const event = { kind, roles: [0], seed: 0 };
  return { schedule: scheduleOf(1), event, etcd: { ...SMOOTH, ...etcd }, ours: { ...SMOOTH, ...ours } };
}

function paused(ms: number): Partial<Outcome> {
  return { pauseMs: ms, ownPauseMs: ms };
}

function met(goals: readonly Goal[]): readonly boolean[] {
  return goals.map(({ isMet }) => isMet);
}

test("a pause lasts from the acknowledgement that is due to the next one, or to the end", () => {
  expect(pausesIn({ fromMs: 1000, toMs: 6000 }, [0, 1200, 1490, 3200, 3000, 9000])).toEqual([
    { fromMs: 1690, toMs: 3000 },
    { fromMs: 3400, toMs: 6000 },
  ]);
});

test("only the time in which the schedule keeps a majority or the member down is taken off a pause", () => {
  const downtime = new Downtime();
  downtime.set([0], "down", 1000);
  downtime.set([1], "down", 2000);
  downtime.set([0, 1], "removed", 5000);
  downtime.set([0], "up", 7000);
  const pauses = [{ fromMs: 0, toMs: 10_000 }];
  expect(lengthOf(pauses, downtime.spans())).toBe(7000);
  expect([0, 1, 2].map((n) => lengthOf(pauses, downtime.spans(n)))).toEqual([4000, 2000, 7000]);
});

test("100 schedules have every kind equally often, at each of its sizes", () => {
  const events = Array.from({ length: 100 }, (_, at) => scheduleOf(at + 1).events).flat();
  for (const name of KIND_NAMES) {
    const { target, sizes = target === undefined ? [1, 2, 3] : [1] } = kindNamed(name);
    const ofKind = events.filter(({ kind }) => kind === name);
    expect(Math.abs(ofKind.length - events.length / KIND_NAMES.length)).toBeLessThan(1);
    expect(new Set(ofKind.map(({ roles }) => roles.length))).toEqual(new Set(sizes));
  }
});

test("a loss or a stop misses a goal only if etcd does better", () => {
  const stuck = { stuck: "no leader", lostWrites: null };
  expect(met(safetyGoals([pair({}, { lostWrites: 1 })]))).toEqual([false, true]);
  expect(met(safetyGoals([pair(stuck, { lostWrites: 1 })]))).toEqual([false, true]);
  expect(met(safetyGoals([pair({}, stuck)]))).toEqual([true, false]);
  expect(met(safetyGoals([pair(stuck, stuck), pair({ lostWrites: 1 }, stuck)]))).toEqual([true, true]);
});

test("the goals for times end at their limits, and an etcd that stays down does not help the sum", () => {
  const better = pair(paused(3000), {}, "crash");
  const stuck = pair({ ...paused(30_000), stuck: "no leader" }, {}, "pause");
  expect(met(timeGoals([better, pair({}, paused(1000))]))).toEqual([true, true]);
  expect(met(timeGoals([better, stuck, pair({}, paused(1001))]))).toEqual([false, false]);
  expect(met(timeGoals([pair(paused(3000), paused(1000), "dns-silent-leader-dies")]))).toEqual([
    true,
    true,
    false,
  ]);
});

import { expect, test } from "bun:test";
import { latencyWithLeader, rankVoters, totalMs } from "../../../../src/engine/node/placement/latency.ts";
import { LoopDelay } from "../../../../src/engine/node/placement/loop-delay.ts";
import type { MemberReport } from "../../../../src/engine/raft/ranking.ts";

interface Situation {
  /** The round trips 0-1, 0-2 and 1-2. Null: no answer. */
  trips?: readonly (number | null)[];
  rates?: readonly (number | undefined)[];
  reports?: Record<number, Partial<MemberReport> | null>;
  commitDelayMs?: number;
}

/** Member 0 leads. */
function viewOf({ trips = [2, 2, 2], rates = [], reports = {}, commitDelayMs = 0 }: Situation) {
  const voters = [0, 1, 2];
  const reportOf = (from: number): MemberReport => ({
    links: voters.flatMap((id) => {
      const roundTripMs = trips[from + id - 1] ?? null;
      return id === from || roundTripMs === null
        ? []
        : { id, roundTripMs, bytesPerSecond: rates[from + id - 1] };
    }),
    lateMs: 0,
    pauseMs: 0,
    ownCalls: 0,
    followingCalls: 0,
    mayLead: true,
    forwardDelayMs: 0,
    ...reports[from],
  });
  const reporting = voters.filter((id) => reports[id] !== null);
  return { leaderId: 0, voters, reports: new Map(reporting.map((id) => [id, reportOf(id)])), commitDelayMs };
}

const MANY = { ownCalls: 1e6 };
const LATE_FORWARDS = { forwardDelayMs: 5000 };

test.each<[string, Situation, number[]]>([
  ["equal members", {}, [3, 3, 3]],
  ["a far leader", { trips: [80, 80, 2], reports: { 1: MANY, 2: MANY } }, [160, 3, 3]],
  ["a far leader without clients", { trips: [80, 80, 2] }, [133, 29, 29]],
  ["a far leader with all clients", { trips: [80, 80, 2], reports: { 0: MANY } }, [80, 82, 82]],
  [
    "a far leader whose clients follow it",
    { trips: [80, 80, 2], reports: { 0: { followingCalls: 1e6 } } },
    [133, 29, 29],
  ],
  ["a pausing leader", { reports: { 0: { pauseMs: 100 }, 1: MANY } }, [104, 2, 4]],
  ["a busy leader", { trips: [40, 40, 2], reports: { 0: { lateMs: 20 } } }, [0, 1, 1]],
  ["a narrow link", { rates: [1e5, 1e5, 1e8], commitDelayMs: 5000 }, [5003, 8, 8]],
  ["equally narrow links", { rates: [1e5, 1e5, 1e5], commitDelayMs: 5000 }, [5003, 5003, 5003]],
  ["a narrow link, and others unmeasured", { rates: [1e5, 1e5], commitDelayMs: 5000 }, [5003, 5003, 5003]],
  [
    "a narrow link to the leader",
    { rates: [1e5, undefined, 1e8], reports: { 1: LATE_FORWARDS } },
    [5003, 8, 8],
  ],
  [
    "a narrow follower with clients",
    { rates: [1e5, undefined, 1e5], reports: { 1: LATE_FORWARDS } },
    [5003, 5003, 5003],
  ],
  [
    "a busy leader that reads slowly",
    { rates: [1e5, undefined, 1e8], reports: { 0: { lateMs: 50 }, 1: LATE_FORWARDS } },
    [0, 1, 1],
  ],
  ["one narrow link", { rates: [1e5], commitDelayMs: 5000 }, [3, 3, 3]],
  ["followers that do not reach each other", { trips: [80, 80, null] }, [133, Infinity, Infinity]],
  [
    "an unfit and a silent follower",
    { reports: { 1: { mayLead: false }, 2: null } },
    [3, Infinity, Infinity],
  ],
])("E19: the latencies with each voter as the leader, for %s", (_, situation, expected) => {
  const view = viewOf(situation);
  expect([0, 1, 2].map((id) => Math.round(totalMs(latencyWithLeader(view, id))))).toEqual(expected);
});

test.each<[Situation, number[]]>([
  [{ trips: [2, 3, 4] }, []],
  [{ trips: [80, 2, 80] }, [1, 0]],
  [{ reports: { 2: { mayLead: false } } }, [0, 1]],
  [{ trips: [80, 2, 80], reports: { 2: null } }, []],
])("E19: in %j, the followers have the tiers %j", (situation, tiers) => {
  expect(rankVoters(viewOf(situation)).map(({ tier }) => tier)).toEqual(tiers);
});

test.each([
  ["pauses in every second", [300, 300, 300, 300, 300], 0, 200, 200],
  ["pauses once", [0, 0, 3000, 0, 0], 0, 0, 0],
  ["is busy", [300, 300, 300, 300, 300], 100, 200, 0],
  ["has a twentieth of a core", [300, 300, 300, 300, 300], 15, 200, 140],
])("E19: the delays of a process that %s", (_, heldMs, cpuMs, lateMs, pauseMs) => {
  let usedMs = 0;
  const delay = new LoopDelay(() => usedMs);
  for (const ms of heldMs) {
    usedMs += cpuMs;
    delay.record(Math.max(1000, ms), ms);
  }
  expect([delay.lateMs, delay.pauseMs]).toEqual([lateMs, pauseMs]);
});

import { expect, test } from "bun:test";
import { ClusterWallClock } from "../../../../src/engine/node/checks/time-of-day.ts";
import type { NodeEvent } from "../../../../src/engine/node/node-event.ts";

const RIGHT = 1e12;
const [AHEAD, BEHIND] = [2e12, 1000];

/** Members 0 to 4 vote, and 5 does not. */
function leader(
  ownMs: number,
  reports: Readonly<Record<number, number>>,
): { time: ClusterWallClock; events: NodeEvent[] } {
  const events: NodeEvent[] = [];
  const configuration = [0, 1, 2, 3, 4, 5].map((id) => ({ id, address: "", voter: id < 5 }));
  const time = new ClusterWallClock({
    nowEpochMs: () => ownMs,
    clock: { nowMs: () => 77 },
    onEvent: (event) => void events.push(event),
    raft: { status: () => ({ configuration }) },
  });
  for (const [id, timeMs] of Object.entries(reports)) time.recordPeerTime(Number(id), timeMs);
  return { time, events };
}

test.each([
  ["alone, its own clock counts", AHEAD, {}, AHEAD],
  ["a small difference is no fault", RIGHT + 1500, { 1: RIGHT, 2: RIGHT }, RIGHT + 1500],
  ["one voter overrules a clock that is ahead", AHEAD, { 1: RIGHT }, RIGHT],
  ["two voters overrule a clock that is behind", BEHIND, { 1: RIGHT, 2: RIGHT }, RIGHT],
  ["a follower that is ahead does not count", RIGHT, { 1: AHEAD }, RIGHT],
  ["nor does one of three that is behind", RIGHT, { 1: BEHIND, 2: RIGHT }, RIGHT],
  ["nor does a non-voter", RIGHT, { 5: BEHIND }, RIGHT],
])("H5: %s", (_, ownMs, reports, expected) => {
  const { time, events } = leader(ownMs, reports);
  expect([time.nowEpochMs(), time.nowEpochMs()]).toEqual([expected, expected]);
  expect(events).toEqual(ownMs === expected ? [] : [{ kind: "clockDiffers", aheadMs: ownMs - expected }]);
});

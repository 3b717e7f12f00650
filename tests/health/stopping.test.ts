import { expect, test } from "bun:test";
import { assessSafeToStop } from "../../src/health/stopping.ts";
import type { MemberStatus } from "../../src/net/wire/wire.ts";
import { members } from "./fake-members.ts";

function withLearner(all: readonly MemberStatus[]): readonly MemberStatus[] {
  return all.with(all.length - 1, { ...(all.at(-1) as MemberStatus), voter: false });
}

test.each<[string, boolean, number, readonly MemberStatus[]]>([
  ["2 of the other 2 are ready", true, 1, members({}, {}, {})],
  ["transfers its leadership", true, 0, members({}, {}, {})],
  ["2 of the other 2 are ready", true, 2, members({}, {}, null)],
  ["2 of the other 2 are ready", true, 2, members({}, {}, { abstains: true })],
  ["3 of the other 4 are ready", true, 1, members({}, {}, {}, {}, null)],
  ["learner", true, 1, withLearner(members({}, {}))],
  ["the only voter", false, 0, withLearner(members({}, {}))],
  ["two voters", false, 1, members({}, {})],
  ["Server 2 does not respond", false, 1, members({}, {}, null)],
  ["Server 2 does not respond", false, 1, withLearner(members({}, {}, null, {}))],
  ["needs 3 voters", false, 1, members({}, {}, {}, null)],
  ["Server 2 is catching up", false, 1, members({}, {}, { abstains: true })],
  ["Server 2 lacks 1 of", false, 1, members({}, {}, { lastLogIndex: 4 })],
  ["Server 2 has a full disk", false, 1, members({}, {}, { diskFull: true })],
  ["Server 2 has no contact", false, 1, members({}, {}, { leaderId: 1 })],
  ["no leader", false, 1, members({ role: "candidate" }, {}, {})],
  ["the only copy", false, 1, members({}, {}, { damagedValues: 1 })],
  ["the only copy", false, 1, withLearner(members({ damagedValues: 1 }, {}))],
  ["only from version 5 on", false, 1, members({ clusterVersion: 4 }, { clusterVersion: 4 }, {})],
  ["are ready", true, 1, members({ clusterVersion: 5 }, { clusterVersion: 5 }, {})],
  ["the only correct data", false, 1, members({ alarms: ["CORRUPT"] }, {}, {})],
])("with the reason %j, the answer is %j for server %d", (reason, expected, id, all) => {
  const { canStop, reasons } = assessSafeToStop(all, id, 5);
  expect(reasons.join("\n")).toContain(reason);
  expect(canStop).toBe(expected);
});

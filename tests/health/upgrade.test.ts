import { expect, test } from "bun:test";
import { describeUpgradeWait } from "../../src/health/upgrade.ts";
import { members } from "./fake-members.ts";

const END = "2027-01-16T00:00:00Z";
const upgraded = { clusterId: "a", supportedVersion: 6, upgradeWaitEndsAtMs: Date.parse(END) };
const WAITING = { ...upgraded, timeOfDayMs: Date.parse(END) - 1 };
const OVER = { ...upgraded, timeOfDayMs: Date.parse(END) };

// The leader may reach a member that the caller does not, so a silent member promises no more time.
test.each([
  ["during the wait", members(WAITING, WAITING, WAITING), `until ${END}`],
  ["during the wait, with a silent member", members(WAITING, WAITING, null), `at least until ${END}`],
  ["after the wait", members(OVER, OVER, OVER), undefined],
  ["after the wait, with a silent member", members(OVER, OVER, null), undefined],
])("V6: the way back is promised only until the end of the wait: %s", (_, all, promise) => {
  const text = describeUpgradeWait(all, []).join("\n");
  expect(text).toContain("to 6");
  expect(/can go back to the previous release (.*?)\./.exec(text)?.[1]).toBe(promise);
});

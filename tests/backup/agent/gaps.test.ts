import { expect, test } from "bun:test";
import { pause } from "../../../src/base/clock.ts";
import { secondMs } from "../archive/sample-names.ts";
import { runningBackup, ScriptedBackup } from "./scripted-backup.ts";

const GAP =
  "has a gap: it cannot restore the states after 2026-03-01T14:00:05.000Z (revision 5) and before 2026-03-01T14:00:08.000Z (revision 8). ";

/** Returns the different texts about gaps in the reports without a fault. */
function healthyReports({ member }: ScriptedBackup): readonly (string | undefined)[] {
  const reports = member.reports as { readonly fault: string; readonly gaps?: string }[];
  return [...new Set(reports.filter(({ fault }) => fault === "").map(({ gaps }) => gaps))];
}

/** Commits the entries 6 to 8, which the member drops before an agent reads them. */
async function loseEntries(backup: ScriptedBackup): Promise<void> {
  backup.member.firstIndex = 9;
  backup.member.reports.length = 0;
  backup.member.write("6", "7", "8");
  await backup.pass(3000);
}

test("K2: from a gap on, no report is free of both a fault and the gap, also if listings are slow or the agent restarts", async () => {
  const { backup, store, member, agent } = await runningBackup({ listingIntervalMs: 60_000 });
  store.beforeCall = (operation) => (operation === "list" ? pause(backup.clock, 600) : undefined);
  await loseEntries(backup);
  const reported = [`${GAP}This report ends at 2026-03-13T03:46:48.000Z, when --keep has passed`];
  expect(healthyReports(backup)).toEqual(reported);
  agent.abort();
  member.reports.length = 0;
  backup.start();
  await backup.pass(3000);
  expect(healthyReports(backup)).toEqual(reported);
});

test.each([
  ["log", /log\/0+4-/, "after 2026-03-01T14:00:03.000Z (revision 3) and before 2026-03-01T14:00:06.000Z"],
  ["base", /base\//, "the states before 2026-03-01T14:00:06.000Z (revision 6)"],
])("K2: a deleted %s object is a gap, until it is put back", async (_, name, text) => {
  const { backup, store } = await runningBackup();
  await backup.write("6");
  const objects = new Map(store.objects);
  store.lose(name);
  await backup.pass(3000);
  expect(backup.report).toMatchObject({ fault: "", gaps: expect.stringContaining(text) });
  store.objects = new Map([...objects, ...store.objects]);
  await backup.pass(3000);
  expect(backup.report).not.toHaveProperty("gaps");
});

test("K2: a gap without a base after it has no end yet", async () => {
  const { backup, member } = await runningBackup();
  member.fail("TakeBase");
  await backup.write("6");
  await backup.write("7");
  backup.store.lose(/log\/0+6-/);
  await backup.pass(3000);
  expect(backup.report).toMatchObject({
    fault: expect.stringContaining("waits for a base"),
    gaps: expect.stringMatching(/the states after \S+ \(revision 5\)\. This report ends .* the next base$/),
  });
});

test("K2: the report ends with the kept period by the clocks of agent and member, also if nothing can be deleted", async () => {
  const { backup, store, member } = await runningBackup({ retentionMs: 10_000 });
  store.delete = async () => {};
  member.reply = { timeOfDayMs: secondMs(9) };
  await loseEntries(backup);
  await backup.pass(20_000);
  expect(backup.report).toHaveProperty("gaps", expect.stringContaining(GAP));
  member.reply = { timeOfDayMs: secondMs(18) };
  await backup.pass(1000);
  expect(backup.report).not.toHaveProperty("gaps");
});

test("K2: a listing that misses the uploads beside it shows no gap", async () => {
  const { backup, store, member } = await runningBackup();
  const list = store.list.bind(store);
  store.list = async (prefix) => {
    const logs = (await list(prefix)).filter(({ name }) => name.includes("/log/"));
    await pause(backup.clock, 1500);
    return [...logs, ...(await list(prefix)).filter(({ name }) => !name.includes("/log/"))];
  };
  // The other agents store bases, whose log the listing lacks.
  for (let round = 0; round < 4; round++) {
    const { agent } = backup.start({ agentId: `other${round}`, minLogBytesForNewBase: 1 });
    for (let writes = 0; writes < 10; writes++) await backup.write("v");
    agent.abort();
  }
  expect(member.reports.filter((report) => "gaps" in report)).toEqual([]);
});

test("K2: two agents that begin a history with different bases report no gap between those", async () => {
  const backup = new ScriptedBackup();
  const { store, member } = backup;
  member.write("4");
  member.baseIndex = 3;
  store.beforeCall = (operation, name) =>
    operation === "put" ? pause(backup.clock, name.includes("/log/") ? 1000 : 100) : undefined;
  backup.start({ agentId: "first" });
  await backup.pass(50);
  member.baseIndex = 4;
  backup.start({ agentId: "second" });
  await backup.pass(4000);
  expect(store.summary()).toContain("base 3, base 4");
  expect(member.reports.filter((report) => "gaps" in report)).toEqual([]);
});

import { expect } from "bun:test";
import { fenceAlarmMemberId } from "../../../../src/standby/rpc/fence.ts";
import { Deployment, type FinishedCommand } from "../../../harness/deployment.ts";
import { afterLongTests, beforeLongTests } from "../../../long-hooks.ts";
import { longTest } from "../../../long-test.ts";
import { commandsIn, readPage, sectionOf } from "../../../system/manual/pages.ts";
import { raftkvAtTerminal } from "../../terminal-session.ts";

const QUOTA_BYTES = 200_000;

let at: Deployment;

beforeLongTests(async () => {
  at = await Deployment.create({ settings: `[Limits]\nquota_backend_bytes = ${QUOTA_BYTES}\n` });
  await at.startFrontend();
  await at.startRaft(1);
});

afterLongTests(() => at.close());

function run(line: string): Promise<FinishedCommand> {
  return at.run(...line.split(" "));
}

async function setAlarm(action: string, alarm: string, memberId: bigint): Promise<void> {
  await at.call(0, "maintenance/alarm", { action, alarm, memberID: String(memberId) });
}

longTest("compact discards only what it was asked to, and only with consent", async () => {
  for (const value of ["a", "b", "c"]) await at.put("k", value);
  expect((await run("compact")).stderr).toMatch(
    /nothing was changed.* until just before revision 4.*add --yes/,
  );
  const declined = await raftkvAtTerminal(
    ["compact", "--address", at.frontendAddress],
    ["n\r"],
    at.directory,
  );
  expect(declined.shown).toContain("cancelled");
  expect((await run("compact 99 --yes")).stderr).toContain("revision 99 is in the future");
  expect((await at.run("compact", "1h ago", "--yes")).stdout).toStartWith("nothing to discard");
  expect((await run("get k --at 2")).stdout).toBe("a");
  expect((await run("compact 3 --yes")).stdout).toStartWith("discarded the history");
  expect((await run("get k --at 2")).stderr).toContain("is compacted");
  expect((await run("get k --at 3")).stdout).toBe("b");
  expect(await run("compact 2")).toMatchObject({
    code: 0,
    stdout: expect.stringMatching(/^nothing to discard/),
  });
});

longTest("CORRUPT is disarmed only with its flag, and a fence never", async () => {
  const highId = 2n ** 63n + 5n;
  await setAlarm("ACTIVATE", "CORRUPT", highId);
  await setAlarm("ACTIVATE", "NOSPACE", highId);
  await setAlarm("ACTIVATE", "CORRUPT", fenceAlarmMemberId("standby"));
  expect(await run("alarm disarm --corrupt")).toMatchObject({
    code: 1,
    stdout: "",
    stderr: expect.stringContaining("--abort"),
  });
  await setAlarm("DEACTIVATE", "CORRUPT", fenceAlarmMemberId("standby"));
  expect(await run("alarm disarm")).toMatchObject({ code: 1, stdout: "disarmed NOSPACE\n" });
  expect(JSON.parse((await run("alarm ls --json")).stdout)).toEqual({
    alarms: [{ alarm: "CORRUPT", kind: "corrupt", etcdId: "8000000000000005", serverId: null }],
  });
  expect(await run("alarm disarm --corrupt")).toMatchObject({ code: 0, stdout: "disarmed CORRUPT\n" });
  await at.put("k", "d");
});

longTest("the runbook ends the alarm of the quota, with authentication", async () => {
  for (const line of ["user add root --without-password", "user grant root root", "auth enable"])
    expect((await run(line)).code).toBe(0);
  const value = "x".repeat(QUOTA_BYTES / 2);
  expect((await run(`put old/1 ${value}`)).code).toBe(0);
  expect((await run(`put new ${value}`)).stderr).toContain("database space exceeded");
  expect(JSON.parse((await run("alarm list --json")).stdout)).toMatchObject({
    alarms: [{ alarm: "NOSPACE", serverId: 0 }],
  });
  for (const { command } of commandsIn(sectionOf(readPage("docs/sizing.md"), "A full disk")))
    expect((await run(command.replace("raftkv ", ""))).code).toBe(0);
  expect(await run("alarm disarm")).toMatchObject({ code: 0, stdout: "disarmed NOSPACE\n" });
  expect((await run(`put new ${value}`)).code).toBe(0);
});

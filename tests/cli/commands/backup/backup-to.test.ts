import { expect } from "bun:test";
import { readFileSync } from "node:fs";
import { Deployment } from "../../../harness/deployment.ts";
import { processesIn } from "../../../harness/processes.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { raftkv } from "../../raftkv-process.ts";
import { longTest } from "../../../long-test.ts";

longTest("a frontend restarts its agent, and the agent archives the last write before both end", async () => {
  const deployment = await Deployment.create();
  await using _ = { [Symbol.asyncDispose]: () => deployment.close() };
  const { directory } = deployment;
  const agents = (): readonly number[] =>
    processesIn(directory)
      .map(({ pid }) => pid)
      .filter((pid) => readFileSync(`/proc/${pid}/cmdline`, "utf8").includes("backup\0run"));
  const frontend = deployment.launchFrontend("--start", "1", "--backup-to", "archive", "--keep", "1d");
  await waitFor("the archive has every write", async () => (await deployment.status(0)).backupLagMs === 0);
  expect(frontend.output()).toContain("holds secrets");

  for (const pid of agents()) process.kill(pid, "SIGKILL");
  await waitFor("the frontend notices", () => frontend.output().includes("the agent has ended"));
  await deployment.put("last", "write");
  expect(await deployment.stopFrontend("SIGINT")).toBe(0);
  expect(processesIn(directory)).toEqual([]);
  const { exitCode, stdout } = await raftkv(["backup", "verify", "archive"], { cwd: directory });
  expect([exitCode, stdout]).toEqual([0, expect.stringMatching(/restored .*\(revision 2\)/)]);
});

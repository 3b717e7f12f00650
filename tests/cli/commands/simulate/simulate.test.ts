import { expect, setDefaultTimeout, test } from "bun:test";
import { requireDefined } from "../../../../src/base/assert.ts";
import { parseSimulationSettings } from "../../../../src/cli/commands/simulate/simulate-settings.ts";
import { settingsFromSeed } from "../../../../src/sim/settings.ts";
import { childrenOf, isAlive } from "../../process-family.ts";
import { raftkv, spawnRaftkv } from "../../raftkv-process.ts";
import { longTest } from "../../../long-test.ts";

/** Far more than the few seconds of CPU time that these tests cost: only a process that hangs takes this long. */
setDefaultTimeout(1_200_000);

const DEADLINE_MS = 600_000;
const POLL_MS = 20;

async function waitFor(what: string, holds: () => boolean | Promise<boolean>): Promise<void> {
  const deadline = performance.now() + DEADLINE_MS;
  while (!(await holds())) {
    if (performance.now() > deadline) throw new Error(`timed out waiting for ${what}`);
    await Bun.sleep(POLL_MS);
  }
}

/** Starts a campaign that does not end by itself, and returns its two worker processes. */
async function endlessCampaign() {
  const child = spawnRaftkv(["simulate", "--seeds", "1000000", "--jobs", "2"]);
  let workers: readonly number[] = [];
  await waitFor("two workers", async () => {
    workers = await childrenOf(child.pid);
    return workers.length === 2;
  });
  return { child, workers };
}

longTest(
  "--seed reports the settings, the phases and the verdict of one run, and with --trace every event",
  async () => {
    const short = '{"servers":2,"faultPhaseUs":1000000}';
    const run = await raftkv(["simulate", "--seed", "3", "--settings", short, "--trace", "--replay"]);
    expect(run).toMatchObject({ exitCode: 0, stderr: "" });
    for (const part of [
      "becameLeader: term ",
      "seed 3\n",
      "2 servers",
      "random faults, for 1 s",
      "phases",
      "the servers must agree soon",
      "Every property held.",
      "A second run was identical.",
    ]) {
      expect(run.stdout).toContain(part);
    }
  },
);

test("--settings changes the settings that it names and keeps the others as the seed draws them", () => {
  const drawn = settingsFromSeed(3);
  const changed = parseSimulationSettings(3, '{"servers":2,"network":{"loss":0.25}}');
  expect(changed).toEqual({ ...drawn, servers: 2, network: { ...drawn.network, loss: 0.25 } });
});

test("after Ctrl-C a campaign reports the seeds that are done, exits with 130 and leaves no worker", async () => {
  const { child, workers } = await endlessCampaign();
  child.kill("SIGINT");
  expect(await child.exited).toBe(130);
  expect(await child.stdout.text()).toContain("interrupted: ");
  await waitFor("the workers to end", () => !workers.some(isAlive));
});

longTest("a campaign that is killed leaves no worker", async () => {
  const { child, workers } = await endlessCampaign();
  child.kill("SIGKILL");
  await child.exited;
  await waitFor("the workers to end", () => !workers.some(isAlive));
});

test("a killed worker ends the campaign with one clear error", async () => {
  const { child, workers } = await endlessCampaign();
  process.kill(requireDefined(workers[0], "a worker"), "SIGKILL");
  expect(await child.exited).toBe(1);
  expect(await child.stderr.text()).toMatch(
    /^raftkv: the process that simulated seed \d+ was killed by SIGKILL/m,
  );
  await waitFor("the workers to end", () => !workers.some(isAlive));
});

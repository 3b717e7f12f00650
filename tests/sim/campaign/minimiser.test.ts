import { expect, setDefaultTimeout, test } from "bun:test";
import { fileURLToPath } from "node:url";
import { minimiseFailingRun } from "../../../src/sim/campaign/minimiser.ts";
import {
  settingsFromSeed,
  NEVER_EVICTING_RETRY_WINDOW_SIZE,
  type SimulationSettings,
} from "../../../src/sim/settings.ts";
import { raftkv, type RunOptions } from "../../cli/raftkv-process.ts";
import { longTest } from "../../long-test.ts";

/** Far more than the 5 s of CPU time that these tests cost: only a run that hangs takes this long. */
setDefaultTimeout(1_200_000);

/** Settings with everything that can be reduced. */
const COMPLEX: SimulationSettings = {
  ...settingsFromSeed(1),
  servers: 7,
  spares: 2,
  clients: 6,
  keys: 5,
  faultPhaseUs: 16_000_000,
  faults: ["partition", "kill", "powerLoss", "pause", "bitFlip"],
  faultsAtOnce: 4,
  clockDrift: 0.1,
  maxBatchEntries: 100,
  maxInflight: 8,
  snapshot: { everyEntries: 5, keepEntries: 3, maxChunkBytes: 300 },
  frontends: 3,
  frontendRestart: 0.1,
  retryWindow: 8,
  batchShare: 0.4,
  swapShare: 0.3,
  deleteShare: 0.1,
  touchShare: 0.2,
  watchers: 3,
  leaseholders: 2,
  historians: 1,
  administrators: 1,
  network: {
    latencyMinUs: 100,
    latencyMaxUs: 30_000,
    loss: 0.3,
    duplication: 0.1,
    delay: 0.1,
    delayMaxUs: 50_000,
    holdBack: 0,
    lateCalls: 0,
  },
  disk: { latencyMinUs: 50, latencyMaxUs: 20_000, fsyncError: 0.1, slow: 0.1, slowMaxUs: 50_000 },
};

const FAILING = { seed: 100, settings: COMPLEX, violatedProperty: "Log Matching" } as const;
const CONSTANT = { latencyMinUs: 1000, latencyMaxUs: 1000 };

test("the minimised run keeps only the settings that the violation needs", async () => {
  const attempt = async (_: number, settings: SimulationSettings) => {
    const fails = settings.servers >= 3 && settings.faults.includes("kill") && settings.network.loss > 0;
    return fails && settings.faultPhaseUs >= 2_000_000 ? FAILING.violatedProperty : null;
  };
  const { seed, settings, shrinkAttemptCount } = await minimiseFailingRun(FAILING, attempt);
  expect(seed).toBe(FAILING.seed);
  expect(settings).toEqual({
    ...COMPLEX,
    servers: 3,
    spares: 0,
    clients: 1,
    keys: 1,
    faultPhaseUs: 2_000_000,
    faults: ["kill"],
    faultsAtOnce: 1,
    clockDrift: 0,
    maxBatchEntries: 1,
    maxInflight: 1,
    snapshot: { everyEntries: 0, keepEntries: 0, maxChunkBytes: 100_000 },
    frontends: 1,
    frontendRestart: 0,
    retryWindow: NEVER_EVICTING_RETRY_WINDOW_SIZE,
    batchShare: 0,
    swapShare: 0,
    deleteShare: 0,
    touchShare: 0,
    watchers: 0,
    leaseholders: 0,
    historians: 0,
    administrators: 0,
    tenants: 0,
    rangeClients: 0,
    contenders: 0,
    retention: null,
    network: { ...COMPLEX.network, ...CONSTANT, duplication: 0, delay: 0 },
    disk: { ...COMPLEX.disk, ...CONSTANT, fsyncError: 0, slow: 0 },
  });
  expect(await minimiseFailingRun(FAILING, attempt)).toEqual({ seed, settings, shrinkAttemptCount });
});

test("a following seed may replace the failing one, but only with the same violation", async () => {
  const neighbour = await minimiseFailingRun(FAILING, async (seed, { servers }) =>
    servers === 7 || seed === 103 ? FAILING.violatedProperty : "Convergence",
  );
  expect(neighbour).toMatchObject({ seed: 103, settings: { servers: 1 } });
  const alone = await minimiseFailingRun(FAILING, async () => "Convergence");
  expect(alone.settings).toBe(COMPLEX);
});

test("the number of attempts is limited", async () => {
  let calls = 0;
  const options = { maxAttempts: 7, followingSeedsToTry: 2 };
  const { shrinkAttemptCount } = await minimiseFailingRun(
    FAILING,
    async () => (calls++ % 3 === 0 ? FAILING.violatedProperty : null),
    options,
  );
  expect([shrinkAttemptCount, calls]).toEqual([7, 7]);
});

/** The first violation in the output of `--json`. */
interface Failed {
  readonly property: string;
  readonly events: number;
  readonly smaller: { readonly property: string; readonly events: number; readonly replay: string };
}

/** Every process of the campaign loads the planted bug, which violates a property within a simulated second. */
const PLANTED: RunOptions = {
  program: [process.execPath, fileURLToPath(new URL("../../../src/main.ts", import.meta.url))],
  env: {
    BUN_OPTIONS: `--preload ${fileURLToPath(new URL("../mutant-loader.ts", import.meta.url))}`,
    RAFTKV_MUTANT: "one-server-commits",
  },
};

longTest(
  "a campaign reports a planted bug with a smaller run, whose command shows the bug again",
  async () => {
    const campaign = await raftkv(["simulate", "--seeds", "2", "--json"], PLANTED);
    expect(campaign.exitCode).toBe(1);
    const { property, events, smaller }: Failed = JSON.parse(campaign.stdout).firstViolation;
    expect(smaller.property).toBe(property);
    expect(smaller.events).toBeLessThanOrEqual(events);

    // What a shell makes of the command.
    const command = /^raftkv simulate --seed (\d+) --settings '([^']+)' --trace$/.exec(smaller.replay) ?? [];
    const [, seed = "", settings = ""] = command;
    const again = await raftkv(["simulate", "--seed", seed, "--settings", settings], PLANTED);
    expect(again.exitCode).toBe(1);
    expect(again.stdout).toContain(`seed ${seed} violates "${property}"`);
    expect(again.stdout).toContain("The last events");
    const withoutBug = await raftkv(["simulate", "--seed", seed, "--settings", settings]);
    expect(withoutBug.exitCode).toBe(0);
  },
);

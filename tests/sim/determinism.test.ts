/**
 * One seed decides everything: the same seed and build make the same trace, event by event. The full test is
 * `raftkv simulate --seeds 1000 --replay`.
 */
import { expect, setDefaultTimeout } from "bun:test";
import { seedReport, MultiSeedRunTally } from "../../src/sim/campaign/tally.ts";
import { simulate } from "../../src/sim/simulation.ts";
import { describeEvent } from "../../src/sim/trace-text.ts";
import { raftkv } from "../cli/raftkv-process.ts";
import { longTest } from "../long-test.ts";

/** Far more than the few seconds of CPU time that these seeds cost: only a run that hangs takes this long. */
setDefaultTimeout(1_200_000);

/** Two runs with many kinds of faults and clients, and a light load. */
const FIRST_SEED = 902_783;
const SEEDS = 2;

longTest(
  "a seed gives the same run every time, also when the run is observed or made by another process",
  async () => {
    const tally = new MultiSeedRunTally();
    const hashes = new Set<string>();
    for (let seed = FIRST_SEED; seed < FIRST_SEED + SEEDS; seed += 1) {
      const run = simulate({ seed, onTrace: describeEvent });
      hashes.add(run.hash);
      tally.add(seedReport(run, null));
    }
    expect(hashes.size).toBe(SEEDS);
    const campaign = ["simulate", "--from", `${FIRST_SEED}`, "--seeds", `${SEEDS}`, "--jobs", "2", "--json"];
    const { stdout } = await raftkv(campaign);
    expect(JSON.parse(stdout)).toMatchObject({ hash: tally.combinedTraceHash });
  },
);

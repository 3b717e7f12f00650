import { availableParallelism } from "node:os";
import { integerReader, type ValueReader } from "../../../base/config/value-reader.ts";
import { simulateSeedsAndReport } from "../../../sim/campaign/campaign.ts";
import type { SimulationReport } from "../../../sim/campaign/report.ts";
import { runSingleSeed } from "../../../sim/campaign/single-run.ts";
import { settingsFromSeed } from "../../../sim/settings.ts";
import { defineCommand, booleanFlag, option } from "../../shared/command.ts";
import { UsageError, verdictResult, type FinishedCommand } from "../../shared/result.ts";
import { verbatimTextReader } from "../../shared/values.ts";
import { playbackService } from "./simulate-open.ts";
import { parseSimulationSettings } from "./simulate-settings.ts";
import { IGNORED_CONNECTION_OPTIONS } from "../../shared/connection/connection-options.ts";

const seedReader = integerReader(0, 999_999_999_999);

const firstSeedReader: ValueReader<number> = {
  expected: `${seedReader.expected}, or random`,
  read: (text) => (text === "random" ? Math.floor(Math.random() * 2 ** 32) : seedReader.read(text)),
};

export const simulateCommand = defineCommand({
  name: "simulate",
  summary: "Test RaftKV itself: run simulated clusters under faults and check every property",
  details:
    "Each seed is one cluster in virtual time, with its own sizes, speeds and faults. The same seed and version always " +
    "give the same run. The exit code is 1 if a property was violated; the output then says how to replay the run.",
  options: {
    seeds: option("N", integerReader(1, 100_000_000), "Number of seeds to run", "100"),
    from: option("SEED", firstSeedReader, 'The first seed, or "random"', "1"),
    jobs: option("N", integerReader(1, 256), "Number of processes. If not given, one for each core"),
    replay: booleanFlag("Run every seed twice and fail if the two runs differ"),
    seed: option("SEED", seedReader, "Run only this seed, and describe the run"),
    trace: booleanFlag("With --seed: print every event"),
    open: booleanFlag("With --seed: play the run back in a browser, until Ctrl-C"),
    settings: option(
      "JSON",
      verbatimTextReader,
      "With --seed: settings that replace those that the seed draws",
    ),
    minimise: booleanFlag("With --seed: if the run fails, look for a smaller run that also fails"),
  },
  sharedOptions: IGNORED_CONNECTION_OPTIONS,
  examples: [
    "simulate --seeds 1000",
    "simulate --seed 42 --trace",
    "simulate --seed 9 --open",
    `simulate --seed 42 --settings '{"servers":3,"faults":["kill"]}'`,
  ],
  async run({ seeds, from, jobs, replay, seed, trace, open, settings, minimise }) {
    if (seed === null) {
      if (trace || open || minimise || settings !== null)
        throw new UsageError("--trace, --open, --settings and --minimise need --seed");
      const campaign = {
        seedCount: seeds,
        firstSeed: from,
        runsEachSeedTwice: replay,
        workerCount: jobs ?? availableParallelism(),
      };
      return {
        kind: "job",
        run: async (signal) => reportToCliResult(await simulateSeedsAndReport(campaign, signal)),
      };
    }
    const runSettings = settings === null ? settingsFromSeed(seed) : parseSimulationSettings(seed, settings);
    const run = { seed, settings: runSettings, trace, runsSeedTwice: replay, minimise };
    if (open && runSettings.lifecycle !== null)
      throw new UsageError(
        `--open cannot play a lifecycle run: use --trace, or --settings '{"lifecycle":null}'`,
      );
    if (open) return playbackService(run);
    return { kind: "job", run: async (signal) => reportToCliResult(await runSingleSeed(run, signal)) };
  },
});

function reportToCliResult({ passed, text, json }: SimulationReport): FinishedCommand {
  return verdictResult(passed, text, json);
}

/** Simulates the seeds in its arguments, until one violates a property. Reports that as `bun test` does. */
import { settingsFromSeed } from "../../../src/sim/settings.ts";
import { simulate } from "../../../src/sim/simulation.ts";
import { executions, saveExecutions } from "./loader.ts";

// Code that runs while a module is loaded counts for every seed.
const whileLoading = [...executions];

for (const seed of process.argv.slice(2).map(Number)) {
  const { violation } = simulate({ seed, settings: settingsFromSeed(seed) });
  process.stderr.write(
    violation === null ? `(pass) seed ${seed}\n` : `(fail) seed ${seed}: ${violation.property}\n`,
  );
  if (violation !== null) process.exit(1);
  saveExecutions();
  Object.assign(executions, whileLoading);
  // The garbage of earlier seeds must not count against the trial's memory limit.
  Bun.gc(true);
}

/**
 * Simulates seeds until one violates a property, and prints a HuntOutcome.
 *
 *   RAFTKV_MUTANT=<name> bun --preload ./tests/sim/mutant-loader.ts tests/sim/mutant-run.ts <max seeds> [focused]
 */
import { engineSettingsOf, lifecycleSettingsOf, settingsOf } from "../../src/sim/settings.ts";
import { simulate } from "../../src/sim/simulation.ts";
import type { HuntOutcome } from "./mutant-hunt.ts";
import { mutantNamed } from "./mutants/all.ts";

const [maxSeeds, focused] = process.argv.slice(2);
const mutant = mutantNamed(Bun.env["RAFTKV_MUTANT"] ?? "");
const focus = focused === undefined ? {} : (mutant.focus ?? {});
const drawFocused = focus.lifecycle ? lifecycleSettingsOf : engineSettingsOf;
const draw = focused === undefined ? settingsOf : drawFocused;

function run(max: number): HuntOutcome {
  for (let seed = 1; seed <= max; seed += 1) {
    const { violation } = simulate({ seed, settings: { ...draw(seed), ...focus } });
    if (violation !== null) {
      // The mutant uses a name that no longer exists in the source. That is a bug in the mutant.
      if (violation.message.startsWith("ReferenceError")) return { found: false, seeds: seed };
      if (!violation.message.includes(mutant.caughtBy ?? "")) continue;
      return { found: true, seeds: seed, property: violation.property, message: violation.message };
    }
  }
  return { found: false, seeds: max };
}

process.stdout.write(JSON.stringify(run(Number(maxSeeds))));

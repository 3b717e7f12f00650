/**
 * Simulates seeds until one violates the property of the planted bug, and prints a Finding or null.
 *
 *   RAFTKV_MUTANT=<name> bun --preload ./tests/sim/mutant-loader.ts tests/sim/mutant-run.ts <first seed> <last seed>
 */
import { writeSync } from "node:fs";
import { simulate } from "../../src/sim/simulation.ts";
import type { Finding } from "./mutant-hunt.ts";
import { mutantNamed } from "./mutants/all.ts";
import { focusedSettingsOf, showsBrokenPatch } from "./mutants/mutant.ts";

const mutant = mutantNamed(Bun.env["RAFTKV_MUTANT"] ?? "");

function run(first: number, last: number): Finding | null {
  for (let seed = first; seed <= last; seed += 1) {
    const { violation } = simulate({ seed, settings: focusedSettingsOf(mutant, seed) });
    if (violation === null) continue;
    const { property, message } = violation;
    const isWanted = property === mutant.violates && message.includes(mutant.caughtBy ?? "");
    if (isWanted || showsBrokenPatch(mutant, message)) return { seed, property, message };
  }
  return null;
}

writeSync(1, JSON.stringify(run(Number(process.argv[2]), Number(process.argv[3]))));
// A handler that the bug has broken throws again in the next turn, which would void the finding of a later seed.
process.exit(0);

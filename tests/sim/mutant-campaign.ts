/**
 * Checks that the simulator finds the planted bugs (mutants):
 *
 *   bun tests/sim/mutant-campaign.ts [--read-only] [--from 1] [--to 300] [name | file.ts …]
 *
 * It replays the kept seed of each bug, or of those with these names or in these files of mutants/. For the bugs that
 * this misses, it searches the seeds --from to --to, and keeps the seed that works, unless --read-only is given.
 * `--to 0` only replays. The exit code is 1 if a bug was not found.
 *
 * A bug counts as found only if the same run passes without it. A `ReferenceError` or `TypeError` counts as a broken
 * patch. A bug with `caughtBy` counts only if the failure has that text. A bug whose line has been edited is reported
 * as `INVALID`, and a change of timing gives seeds other runs. So after a change of the simulator, run the campaign,
 * repair such bugs, and commit the new seeds. CI plants only `one-server-commits`, to test `--minimise`.
 *
 * If a bug needs many seeds, give it a `focus`: settings that provoke it. `targeting("killLeader")` goes straight to
 * one fault of `src/sim/faults/targeted-faults.ts`. So the campaign shows that the simulator can find a bug, not how
 * many random seeds that takes. If a second safeguard makes a bug harmless, remove that too, with `also`.
 */
import { basename } from "node:path";
import { parseArgs } from "node:util";
import { hunt } from "./mutant-hunt.ts";
import { definitionOf, keepSeed } from "./mutant-seeds.ts";
import { mutantNamed, MUTANTS } from "./mutants/all.ts";
import type { Mutant } from "./mutants/mutant.ts";

const { values: flags, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    "read-only": { type: "boolean", default: false },
    from: { type: "string", default: "1" },
    to: { type: "string", default: "300" },
  },
});
const found = { kept: 0, new: 0 };

function selectedBy(argument: string): readonly Mutant[] {
  const inFile = MUTANTS.filter(
    ({ name }) => argument.endsWith(".ts") && basename(definitionOf(name)) === basename(argument),
  );
  return inFile.length > 0 ? inFile : [mutantNamed(argument)];
}

function print({ name, rule }: Mutant, text: string): void {
  // Some keys contain NUL, for which grep would take the output as binary.
  process.stdout.write(`${name.padEnd(36)} ${rule.padEnd(4)} ${text.replaceAll("\0", "\\0")}\n`);
}

/** Hunts the bug in these seeds and reports the outcome. Returns whether more seeds are needed. */
function escapes(mutant: Mutant, first: number, last: number): boolean {
  const outcome = hunt(mutant, first, last);
  if (outcome.kind === "invalid") print(mutant, `INVALID: ${outcome.reason}`);
  if (outcome.kind === "found") {
    const { seed, property, message } = outcome;
    const origin = seed === mutant.seed ? "kept" : "new";
    found[origin] += 1;
    if (origin === "new" && !flags["read-only"]) keepSeed(mutant.name, seed);
    print(mutant, `${`${origin} seed ${seed}`.padEnd(14)} ${property}: ${message.split("\n")[0]}`);
  }
  return outcome.kind === "missed";
}

/** Searches in rounds of more and more seeds, so that a hard bug does not delay the others. Returns the missed bugs. */
function search(mutants: readonly Mutant[], first: number, seeds: number): readonly Mutant[] {
  const last = Math.min(first + seeds - 1, Number(flags.to));
  if (first > last || mutants.length === 0) return mutants;
  process.stdout.write(`Searching seeds ${first} to ${last} for ${mutants.length} planted bugs\n`);
  const left = mutants.filter((mutant) => escapes(mutant, first, last));
  return search(left, last + 1, seeds * 2);
}

if (!/^\d+$/.test(flags.from) || !/^\d+$/.test(flags.to)) throw new TypeError("--from and --to take a seed");
const hunted = positionals.length === 0 ? MUTANTS : positionals.flatMap(selectedBy);
const lost = hunted.filter(
  (mutant) => mutant.seed === undefined || escapes(mutant, mutant.seed, mutant.seed),
);
for (const mutant of search(lost, Number(flags.from), 4)) print(mutant, "NOT FOUND");
const missed = hunted.length - found.kept - found.new;
process.stdout.write(
  `${hunted.length} planted bugs: ${found.kept} found with the kept seed, ${found.new} with a new seed, ${missed} not found\n`,
);
process.exitCode = missed === 0 ? 0 : 1;

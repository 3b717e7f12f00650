import { expect, setDefaultTimeout, test } from "bun:test";
import { resolve } from "node:path";
import { filesOf, mutate } from "./mutants/mutant.ts";
import { hunt } from "./mutant-hunt.ts";
import { mutantNamed, MUTANTS } from "./mutants/all.ts";

/** A planted bug costs about a second of CPU time: only a run that hangs takes this long. */
setDefaultTimeout(1_200_000);

/**
 * A sample of the planted bugs. Each was found in the first or second seed when this list was made.
 * `bun tests/sim/mutant-campaign.ts` hunts all planted bugs.
 */
const QUICKLY_FOUND = [
  "vote-before-durable",
  "one-server-commits",
  "log-not-synced",
  "leaderless-read-served",
  "lease-leaves-a-key",
];

/** A change to the simulator gives every seed another run, in which a bug may hide. */
const MAX_SEEDS = 20;

test("every planted bug has one place in the source and a unique name", async () => {
  for (const mutant of MUTANTS) {
    for (const file of filesOf(mutant)) {
      const source = await Bun.file(resolve(import.meta.dir, "../..", file)).text();
      expect(mutate(mutant, file, source)).not.toBe(source);
    }
  }
  expect(new Set(MUTANTS.map(({ name }) => name)).size).toBe(MUTANTS.length);
});

for (const name of QUICKLY_FOUND) {
  const mutant = mutantNamed(name);
  test(`${mutant.rule}: the simulator finds the planted bug ${name}`, () => {
    expect(hunt(mutant, 1, MAX_SEEDS)).toMatchObject({ kind: "found" });
  });
}

import { expect, setDefaultTimeout, test } from "bun:test";
import { resolve } from "node:path";
import { filesOf, mutate } from "./mutants/mutant.ts";
import { hunt, judgeFinding } from "./mutant-hunt.ts";
import { definitionOf, withKeptSeed } from "./mutant-seeds.ts";
import { networkOf, PLAIN, targeting } from "./mutants/focus.ts";
import { mutantNamed, MUTANTS } from "./mutants/all.ts";

/** A planted bug costs about a second of CPU time: only a run that hangs takes this long. */
setDefaultTimeout(1_200_000);

test("every planted bug has one place in the source and a unique name", async () => {
  for (const mutant of MUTANTS) {
    for (const file of filesOf(mutant)) {
      const source = await Bun.file(resolve(import.meta.dir, "../..", file)).text();
      expect(mutate(mutant, file, source)).not.toBe(source);
    }
  }
  expect(new Set(MUTANTS.map(({ name }) => name)).size).toBe(MUTANTS.length);
});

test("the campaign can write the seed of every planted bug", async () => {
  for (const { name } of MUTANTS) {
    const source = await Bun.file(definitionOf(name)).text();
    expect(withKeptSeed(source, name, 0)).toContain(`name: "${name}",\n    seed: 0,\n    rule:`);
  }
});

test("R1: the simulator finds a planted bug", () => {
  expect(hunt(mutantNamed("one-server-commits"), 1, 20)).toMatchObject({
    kind: "found",
    property: "Durable on a majority before committed",
  });
});

test("a patch that uses a missing name is not a found bug", () => {
  const finding = { seed: 1, property: "No crash", message: "ReferenceError: quorum is not defined" };
  expect(judgeFinding(mutantNamed("one-server-commits"), finding).kind).toBe("invalid");
});

test("a seed that fails without the bug does not find it", () => {
  // No election succeeds on so slow a network.
  const focus = { ...PLAIN, ...targeting(), network: networkOf(400_000, 400_000) };
  const finding = { seed: 1, property: "Convergence", message: "the servers do not agree" };
  expect(judgeFinding({ ...mutantNamed("one-server-commits"), focus }, finding)).toMatchObject({
    kind: "invalid",
    reason: expect.stringContaining("also fails without the bug"),
  });
});

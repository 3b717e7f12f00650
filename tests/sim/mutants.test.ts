/** No test here plants a bug, so an edit of a line that a bug quotes fails only mutant-campaign.ts. */
import { expect, setDefaultTimeout, test } from "bun:test";
import { resolve } from "node:path";
import { judgeFinding } from "./mutant-hunt.ts";
import { definitionOf, withKeptSeed } from "./mutant-seeds.ts";
import { networkOf, PLAIN, targeting } from "./mutants/focus.ts";
import { mutantNamed, MUTANTS } from "./mutants/all.ts";

/** Only a run that hangs takes this long. */
setDefaultTimeout(1_200_000);

test("every property that the simulator checks has a planted bug", async () => {
  const source = await Bun.file(resolve(import.meta.dir, "../../src/sim/checks/violation.ts")).text();
  const properties = source.match(/(?<=^ {2}\| ")[^"]+/gm);
  expect(new Set<string>(MUTANTS.map(({ violates }) => violates))).toEqual(new Set(properties));
});

test("every planted bug has a unique name", () => {
  expect(new Set(MUTANTS.map(({ name }) => name)).size).toBe(MUTANTS.length);
});

test("the campaign can write the seed of every planted bug", async () => {
  for (const { name } of MUTANTS) {
    const source = await Bun.file(definitionOf(name)).text();
    expect(withKeptSeed(source, name, 0)).toContain(`name: "${name}",\n    seed: 0,\n    rule:`);
  }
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

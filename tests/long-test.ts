import { test } from "bun:test";
import { labelled } from "./tiers/labelled.ts";
import { LONG_LABEL } from "./tiers/labels.ts";

/** Declares a test of `make test-long`. Every other run skips it, unless RAFTKV_LONG_TESTS is set. */
export const longTest = labelled(test.skipIf(!process.env["RAFTKV_LONG_TESTS"]), LONG_LABEL);

/** Declares a test for each seed from 0 to below `all`. Those from `quick` on are long tests. `%d` in the name is the seed. */
export function testSeeds(
  { quick, all }: { readonly quick: number; readonly all: number },
  name: string,
  run: (seed: number) => Promise<void>,
): void {
  const seeds = Array.from({ length: all }, (_, seed) => seed);
  test.each(seeds.slice(0, quick))(name, run);
  longTest.each(seeds.slice(quick))(name, run);
}

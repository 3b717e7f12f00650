import { test } from "bun:test";
import { labelled } from "./harness/tiers/labelled.ts";
import { LONG_LABEL } from "./harness/tiers/labels.ts";

export const RUNS_LONG_TESTS: boolean = Boolean(process.env["RAFTKV_LONG_TESTS"]);

/** Declares a test of `make test-long`. Without RAFTKV_LONG_TESTS it declares nothing, so that no run reports it as skipped. */
export const longTest: typeof test = onlyInLongTier(test);

/** Returns a `test` that labels its tests as long, and ignores them in a run without long tests. */
export function onlyInLongTier(declare: typeof test): typeof test {
  if (RUNS_LONG_TESTS) return labelled(declare, LONG_LABEL);
  const ignore: typeof test = new Proxy(declare, { apply: () => {}, get: () => () => ignore });
  return ignore;
}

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

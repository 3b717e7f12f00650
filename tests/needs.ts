import { describe, test } from "bun:test";
import { longTest, onlyInLongTier } from "./long-test.ts";
import { labelled } from "./harness/tiers/labelled.ts";
import { needLabel } from "./harness/tiers/labels.ts";

interface Declarations {
  readonly test: typeof test;
  readonly longTest: typeof test;
  readonly describe: typeof describe;
}

/** Declares tests that are skipped unless `isMet`. The summary counts them under "needs `what`", and CI fails for them. */
export function needs(what: string, isMet: boolean): Declarations {
  if (isMet) return { test, longTest, describe };
  const label = needLabel(what);
  return {
    test: labelled(test.skip, label),
    longTest: onlyInLongTier(labelled(test.skip, label)),
    describe: labelled(describe.skip, label),
  };
}

/** Like `needs`, for a program on the PATH. */
export function needsProgram(name: string): Declarations {
  return needs(name, Bun.which(name) !== null);
}

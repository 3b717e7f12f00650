import { resolve } from "node:path";
import { z } from "zod";
import type { Violation } from "../../src/sim/checks/violation.ts";
import { simulate } from "../../src/sim/simulation.ts";
import { focusedSettingsOf, showsBrokenPatch, type Mutant } from "./mutants/mutant.ts";

const findingShape = z.object({ seed: z.int(), property: z.string(), message: z.string() });

/** A seed, and what its run violates. */
export type Finding = z.infer<typeof findingShape>;

export type HuntOutcome =
  | ({ readonly kind: "found" } & Finding)
  | { readonly kind: "missed" }
  /** Something failed, but not because of the bug. */
  | { readonly kind: "invalid"; readonly reason: string };

/** Most hunts end before eager optimisation and background threads pay off. */
const SHORT_PROCESS = {
  BUN_JSC_useFTLJIT: "0",
  BUN_JSC_thresholdForOptimizeAfterWarmUp: "10000",
  BUN_JSC_thresholdForOptimizeAfterLongWarmUp: "10000",
  BUN_JSC_thresholdForOptimizeSoon: "10000",
  BUN_JSC_useConcurrentJIT: "0",
  BUN_JSC_useConcurrentGC: "0",
  BUN_JSC_numberOfGCMarkers: "1",
} as const;

/** The results of runs without a bug. Many bugs share a focus and a seed. */
const controls = new Map<string, Violation | null>();

/** Simulates the seeds `first` to `last` with the bug, in a new process. A seed that fails must pass without the bug. */
export function hunt(mutant: Mutant, first: number, last: number): HuntOutcome {
  const loader = resolve(import.meta.dir, "mutant-loader.ts");
  const run = resolve(import.meta.dir, "mutant-run.ts");
  const child = Bun.spawnSync([process.execPath, "--preload", loader, run, String(first), String(last)], {
    env: { ...Bun.env, ...SHORT_PROCESS, RAFTKV_MUTANT: mutant.name },
  });
  if (!child.success) return { kind: "invalid", reason: `the process failed: ${child.stderr.toString()}` };
  const finding = findingShape.nullable().parse(JSON.parse(child.stdout.toString()));
  return finding === null ? { kind: "missed" } : judgeFinding(mutant, finding);
}

/** Returns "found" only if the bug is the cause of the finding. */
export function judgeFinding(mutant: Mutant, finding: Finding): HuntOutcome {
  const { seed, message } = finding;
  if (showsBrokenPatch(mutant, message)) {
    return { kind: "invalid", reason: `seed ${seed} shows a broken patch: ${message}` };
  }
  const control = violationWithoutBug(mutant, seed);
  if (control === null) return { kind: "found", ...finding };
  return { kind: "invalid", reason: `seed ${seed} also fails without the bug: ${control.message}` };
}

function violationWithoutBug(mutant: Mutant, seed: number): Violation | null {
  const options = { seed, settings: focusedSettingsOf(mutant, seed) };
  const key = JSON.stringify(options);
  if (!controls.has(key)) controls.set(key, simulate(options).violation);
  return controls.get(key) ?? null;
}

/**
 * A planted bug, or mutant: a text in the source that is replaced when the module is loaded (mutant-loader.ts). The campaign
 * hunts each one in a process of its own, to show that the simulator would find such a bug.
 */
import type { CheckedProperty } from "../../../src/sim/checks/violation.ts";
import {
  engineSettingsFromSeed,
  lifecycleSettingsFromSeed,
  type SimulationSettings,
} from "../../../src/sim/settings.ts";

export interface Patch {
  /** The path from the root of the repository. */
  readonly file: string;
  /** A text that occurs exactly once in the file. */
  readonly find: string;
  readonly replace: string;
}

export interface Mutant extends Patch {
  /** A unique name, for the command line. */
  readonly name: string;
  /** A seed that finds the bug. mutant-campaign.ts writes it, in the line after the name. */
  readonly seed?: number;
  /** The rule that it breaks; src/RULES.md lists the rules. */
  readonly rule: string;
  /** The check that must find it. Other violations do not count. */
  readonly violates: CheckedProperty;
  /** What the mutant does, in one sentence. */
  readonly what: string;
  /** More changes, if a second safeguard hides the first one. */
  readonly also?: readonly Patch[];
  /** A text that the message of the violation must have. */
  readonly caughtBy?: string;
  /**
   * Settings under which the mutant is found soon. They replace those that the seed draws. With `faults`, a run has only the
   * targeted faults and tenants that the focus names.
   */
  readonly focus?: Partial<SimulationSettings>;
}

/** The errors of a patch that no longer fits the names and types around it, or that cannot be loaded. */
const BROKEN_PATCH = /ReferenceError|SyntaxError|BuildMessage|TypeError|is not defined|is not a function/;

export function showsBrokenPatch({ caughtBy }: Mutant, message: string): boolean {
  return caughtBy === undefined && BROKEN_PATCH.test(message);
}

/** Returns the settings with which a seed hunts the mutant. */
export function focusedSettingsOf({ focus }: Mutant, seed: number): SimulationSettings {
  const drawn = focus?.lifecycle ? lifecycleSettingsFromSeed(seed) : engineSettingsFromSeed(seed);
  // The phases after the random faults take most of a run's time.
  const withoutLaterPhases = (focus?.faults ?? []).length > 0 ? { targeted: [], tenants: 0 } : {};
  return { ...drawn, ...withoutLaterPhases, ...focus };
}

/** Returns the files that the mutant changes. */
export function filesOf(mutant: Mutant): readonly string[] {
  return [...new Set(patchesOf(mutant).map(({ file }) => file))];
}

/** Returns the source of `file` with the bug. Throws TypeError if a text to replace does not occur exactly once. */
export function mutate(mutant: Mutant, file: string, source: string): string {
  return patchesOf(mutant)
    .filter((patch) => patch.file === file)
    .reduce((text, patch) => patched(mutant, patch, text), source);
}

function patchesOf(mutant: Mutant): readonly Patch[] {
  return [mutant, ...(mutant.also ?? [])];
}

function patched({ name }: Mutant, { file, find, replace }: Patch, source: string): string {
  const [before, after, ...more] = source.split(find);
  if (before === undefined || after === undefined || more.length > 0) {
    const times = source.split(find).length - 1;
    throw new TypeError(`mutant ${name}: its text occurs ${times} times in ${file}, not once`);
  }
  return before + replace + after;
}

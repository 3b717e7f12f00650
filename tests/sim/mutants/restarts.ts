import { LASTING_FILES, targeting } from "./focus.ts";
import type { Mutant } from "./mutant.ts";

/** Rules P12 and P13: what a server serves after a start, and that its files are fit for one. */
export const restartMutants: readonly Mutant[] = [
  {
    name: "damaged-log-kept",
    seed: 1357,
    rule: "P13",
    violates: "Damage is repaired",
    what: "The checkpoint that is to replace a damaged log file keeps the log as any other does.",
    file: "src/engine/node/snapshots/snapshot-taker.ts",
    find: "this.#compactionIndexForRepair(snapshot.index) ?? 0",
    replace: "0",
    focus: { ...targeting("rotFiles"), ...LASTING_FILES },
  },
  {
    name: "state-file-not-scrubbed",
    seed: 1357,
    rule: "P13",
    violates: "Damage is repaired",
    what: "Nobody reads the state file before the next start.",
    file: "src/engine/storage/file-scrubber.ts",
    find: "    await this.#checkStateFile();\n",
    replace: "",
    focus: { ...targeting("rotFiles"), ...LASTING_FILES },
  },
];

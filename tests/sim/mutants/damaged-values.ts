import type { SimulationSettings } from "../../../src/sim/settings.ts";
import { targeting } from "./focus.ts";
import type { Mutant } from "./mutant.ts";

/** No value stays in memory. */
const ON_DISK: Partial<SimulationSettings> = {
  ...targeting("rotFiles"),
  firstVersion: 5,
  upgradeAtUs: 0,
  store: { segmentBytes: 100_000, chunkBytes: 16, stepKeys: 2048 },
};

/** Rules G6 and G11: the repair of values. */
export const damagedValueMutants: readonly Mutant[] = [
  {
    name: "damaged-segment-stays",
    seed: 1357,
    rule: "G6",
    violates: "Damage is repaired",
    what: "Copies of damaged values stay in memory, and the file stays damaged.",
    file: "src/engine/kv/store/victim-choice.ts",
    find: "damage !== null) ?? victim;",
    replace: "damage === undefined) ?? victim;",
    focus: ON_DISK,
  },
];

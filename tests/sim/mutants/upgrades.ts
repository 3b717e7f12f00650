import { PLAIN } from "./focus.ts";
import type { Mutant } from "./mutant.ts";

/** The wait after an upgrade. */
export const upgradeMutants: readonly Mutant[] = [
  {
    name: "only-the-leader-waits",
    seed: 3,
    rule: "V6",
    violates: "Upgrades wait",
    what: "A leader raises the cluster version although a follower has only just been upgraded.",
    file: "src/engine/node/checks/version-check.ts",
    find: "if (waitMs > 0) {",
    replace: "if (false) {",
    focus: { ...PLAIN, firstVersion: 5, upgradeAtUs: 5_000_000, clockDrift: 0 },
  },
];

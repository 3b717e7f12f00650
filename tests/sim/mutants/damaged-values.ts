import type { SimulationSettings } from "../../../src/sim/settings.ts";
import { targeting } from "./focus.ts";
import type { Mutant } from "./mutant.ts";

/** No value stays in memory. */
const ON_DISK: Partial<SimulationSettings> = {
  ...targeting("rotFiles"),
  upgradeAtUs: 0,
  store: { segmentBytes: 100_000, chunkBytes: 16, stepKeys: 2048 },
};

/** Rules G6 and G11: the repair of values. */
export const damagedValueMutants: readonly Mutant[] = [
  {
    name: "copy-not-checked",
    seed: 1357,
    rule: "G6",
    what: "Whatever another member answers is taken for the value.",
    file: "src/engine/kv/damaged-values.ts",
    find: " || !isCopy(damaged.value, bytes)",
    replace: "",
    focus: ON_DISK,
  },
  {
    name: "only-leader-asked-for-copies",
    seed: 1357,
    rule: "G6",
    what: "Only the leader is asked for a damaged value.",
    file: "src/engine/node/repair/value-repair.ts",
    find: "(id) => !this.#asked.has(id)",
    replace: "(id) => !this.#asked.has(id) && id === raft.status().leaderId",
    focus: ON_DISK,
  },
  {
    name: "damaged-segment-stays",
    seed: 1357,
    rule: "G6",
    what: "Copies of damaged values stay in memory, and the file stays damaged.",
    file: "src/engine/kv/store/victim-choice.ts",
    find: "damage !== null) ?? victim;",
    replace: "damage === undefined) ?? victim;",
    focus: ON_DISK,
  },
  {
    name: "damaged-value-compares-false",
    seed: 1,
    rule: "G11",
    what: "A comparison with a damaged value fails, and does not wait for a copy.",
    file: "src/engine/kv/txn/transaction-run.ts",
    find: "      const isLost = error instanceof",
    replace: "      if (error instanceof DamagedValue) return false;\n      const isLost = error instanceof",
    focus: ON_DISK,
  },
];

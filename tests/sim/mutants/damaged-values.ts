import { LASTING_FILES } from "./focus.ts";
import type { Mutant } from "./mutant.ts";

/** Rules G6 and G11: the repair of values. */
export const damagedValueMutants: readonly Mutant[] = [
  {
    name: "copy-not-checked",
    rule: "G6",
    what: "Whatever another member answers is taken for the value.",
    file: "src/engine/kv/damaged-values.ts",
    find: " || !isCopy(damaged.value, bytes)",
    replace: "",
    focus: LASTING_FILES,
  },
  {
    name: "only-leader-asked-for-copies",
    rule: "G6",
    what: "Only the leader is asked for a damaged value.",
    file: "src/engine/node/repair/value-repair.ts",
    find: "(id) => !this.#asked.has(id)",
    replace: "(id) => !this.#asked.has(id) && id === raft.status().leaderId",
    focus: LASTING_FILES,
  },
  {
    name: "damaged-segment-stays",
    rule: "G6",
    what: "Copies of damaged values stay in memory, and the file stays damaged.",
    file: "src/engine/kv/store/segment-set.ts",
    find: "damage !== null) ?? victim;",
    replace: "damage === undefined) ?? victim;",
    focus: LASTING_FILES,
  },
  {
    name: "damaged-value-compares-false",
    rule: "G11",
    what: "A comparison with a damaged value fails, and does not wait for a copy.",
    file: "src/engine/kv/txn/transaction-run.ts",
    find: "      const isLost = error instanceof",
    replace: "      if (error instanceof DamagedValue) return false;\n      const isLost = error instanceof",
    focus: LASTING_FILES,
  },
];

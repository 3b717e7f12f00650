import { TRANSFERS } from "./focus.ts";
import type { Mutant } from "./mutant.ts";

/** Leadership transfers (dissertation §3.10). */
export const transferMutants: readonly Mutant[] = [
  {
    name: "transfer-to-incomplete-log",
    seed: 3914,
    rule: "M4",
    violates: "Leadership transfer",
    what: "A leader transfers leadership to a server that lacks entries.",
    file: "src/engine/raft/transfer.ts",
    find: "state.commitIndex === lastIndex && leader.progress.get(transfer.to)?.matchIndex === lastIndex;",
    replace: "lastIndex > 0 && leader.progress.has(transfer.to);",
    focus: TRANSFERS,
  },
];

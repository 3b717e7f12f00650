import type { Mutant } from "./mutant.ts";
import { LOST_DISKS } from "./focus.ts";

/** Rule P9: servers that lost their disk. */
export const rejoinMutants: readonly Mutant[] = [
  {
    name: "abstaining-votes",
    seed: 11,
    rule: "P9",
    violates: "No vote before catching up",
    what: "A server that lost its votes with its disk votes.",
    file: "src/engine/raft/election.ts",
    find: "if (state.mustDenyVoteAfterDataLoss(",
    replace: "if (false && state.mustDenyVoteAfterDataLoss(",
    focus: LOST_DISKS,
  },
];

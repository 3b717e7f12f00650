import { CONTINUOUS_CHANGES, MEMBERS } from "./focus.ts";
import type { Mutant, Patch } from "./mutant.ts";

/** Removes the check that a majority holds the committed entries. It would hide the mutants below. */
const UNKNOWN_TO_MAJORITY: Patch = {
  file: "src/engine/raft/membership.ts",
  find: '  if (!isMajorityCaughtUp(state, leader, voters)) return { kind: "refused", why: "notReady" };\n',
  replace: "  void isMajorityCaughtUp;\n",
};

const QUORUM = "const reached = valueReachedByMajority(state.configurations.voters, (voter) =>";

/** Rules M1 to M5: membership changes. */
export const membershipMutants: readonly Mutant[] = [
  {
    name: "change-before-noop",
    seed: 3,
    rule: "M1",
    violates: "Membership",
    what: "A leader changes the members before it has committed an entry of its term.",
    file: "src/engine/raft/membership.ts",
    find: '  if (commitIndex < leader.noopIndex) return "notReady";\n',
    replace: "",
    also: [UNKNOWN_TO_MAJORITY],
    focus: MEMBERS,
  },
  {
    name: "two-changes-at-once",
    seed: 3914,
    rule: "M2",
    violates: "Membership",
    what: "A change begins while the previous one is not committed.",
    file: "src/engine/raft/membership.ts",
    find: '  if (configurations.latestIndex > commitIndex) return "inProgress";\n',
    replace: "",
    also: [UNKNOWN_TO_MAJORITY],
    focus: CONTINUOUS_CHANGES,
  },
  {
    name: "non-voter-commits",
    seed: 6,
    rule: "M5",
    violates: "Durable on a majority before committed",
    what: "Entries on non-voters count as those on voters do.",
    file: "src/engine/raft/leader.ts",
    find: QUORUM,
    replace:
      "const { voters, latest } = state.configurations;\n  const matches = (id: number) => (id === state.id ? state.durability.durableIndex : (progress.get(id)?.matchIndex ?? 0));\n  const counted = latest.map(({ id }) => id).toSorted((a, b) => matches(b) - matches(a)).slice(0, voters.length);\n  const reached = valueReachedByMajority(counted, (voter) =>",
    // A non-voter that gets only committed entries has nothing that could be counted.
    also: [
      {
        file: "src/engine/raft/leader.ts",
        find: "voters.includes(peer) && !isSpare ? state.log.lastIndex : state.commitIndex",
        replace: "state.log.lastIndex",
      },
    ],
    caughtBy: "durable on [",
    focus: MEMBERS,
  },
];

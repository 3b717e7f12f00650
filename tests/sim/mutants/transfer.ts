import type { Mutant } from "./mutant.ts";
import { SLOW_NETWORK, TRANSFERS } from "./focus.ts";

/** Leadership transfers (dissertation §3.10). */
export const transferMutants: readonly Mutant[] = [
  {
    name: "transfer-to-incomplete-log",
    rule: "M4",
    what: "A leader transfers leadership to a server that lacks entries.",
    file: "src/engine/raft/transfer.ts",
    find: "state.commitIndex === lastIndex && leader.progress.get(transfer.to)?.matchIndex === lastIndex;",
    replace: "lastIndex > 0 && leader.progress.has(transfer.to);",
    focus: TRANSFERS,
  },
  {
    name: "writes-during-transfer",
    rule: "M4",
    what: "A leader accepts writes during a leadership transfer.",
    file: "src/engine/raft/raft.ts",
    find: '    if (state.role.transfer !== null) return { kind: "transferring", to: state.role.transfer.to };\n',
    replace: "",
    focus: TRANSFERS,
  },
  {
    name: "transfer-never-given-up",
    rule: "M4",
    what: "A leader waits forever for the end of a leadership transfer.",
    file: "src/engine/raft/transfer.ts",
    find: "state.nowTick - transfer.startTick >= state.options.electionTimeoutMaxTicks",
    replace: "state.nowTick - transfer.startTick >= Infinity",
  },
  {
    name: "old-timeout-now-accepted",
    rule: "E5",
    what: "A server starts an election because a leader of an earlier term asked for it.",
    file: "src/engine/raft/election.ts",
    find: 'term === state.currentTerm && state.role.kind === "follower" && state.leaderId === leaderId;',
    replace: 'leaderId >= 0 && state.role.kind === "follower";',
    focus: { ...SLOW_NETWORK, faults: ["transfer", "partition", "pause"] },
  },
  {
    name: "pre-vote-during-transfer",
    rule: "E9",
    what: "A server that must take over asks for pre-votes, which are denied because there is a leader.",
    file: "src/engine/raft/election.ts",
    find: "if (success) becomeCandidate(state);",
    replace: "if (success) becomePreCandidate(state);",
  },
  {
    name: "timeout-now-never-resent",
    rule: "M4",
    what: "A lost TimeoutNow is not repeated, and the transfer never ends.",
    file: "src/engine/raft/leader.ts",
    find: "  if (leader.transfer !== null) leader.transfer.isDue = true;\n",
    replace: "  if (leader.transfer !== null) leader.transfer.startTick = state.nowTick;\n",
    focus: {
      ...TRANSFERS,
      network: {
        latencyMinUs: 1000,
        latencyMaxUs: 30_000,
        loss: 0.3,
        duplication: 0,
        delay: 0,
        delayMaxUs: 50_000,
        holdBack: 0,
        lateCalls: 0,
      },
    },
  },
  {
    name: "stops-without-transfer",
    rule: "F4",
    what: "A leader stops without transferring leadership.",
    file: "src/engine/node/node.ts",
    find: "      await (drain === undefined ? transferred : transferred.then(drain));\n",
    replace: "      void transferred;\n",
  },
];

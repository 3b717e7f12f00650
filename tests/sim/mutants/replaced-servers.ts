import type { Mutant } from "./mutant.ts";
import { LOST_DISKS } from "./focus.ts";
import { NEVER_US } from "../../../src/sim/settings.ts";

/** Rule P9: servers that lost their disk. */
export const rejoinMutants: readonly Mutant[] = [
  {
    name: "abstaining-votes",
    seed: 1,
    rule: "P9",
    what: "A server that lost its votes with its disk votes.",
    file: "src/engine/raft/election.ts",
    find: "if (state.abstainsFor(",
    replace: "if (false && state.abstainsFor(",
    focus: LOST_DISKS,
  },
  {
    name: "abstaining-is-candidate",
    seed: 1,
    rule: "P9",
    what: "A server that lost entries with its disk starts an election.",
    file: "src/engine/raft/election.ts",
    find: "if (state.abstains || state.diskFull || !mayStand(state)) forgetLeader(state);",
    replace: "if (state.diskFull || !mayStand(state)) forgetLeader(state);",
    focus: LOST_DISKS,
  },
  {
    name: "abstention-forgotten-at-start",
    seed: 3914,
    rule: "P9",
    what: "A server that must abstain votes again after a restart.",
    file: "src/engine/raft/state.ts",
    find: "this.#abstention = abstention;",
    replace: "this.#abstention = { abstainsUntil: null };",
    focus: LOST_DISKS,
  },
  {
    name: "abstains-too-briefly",
    seed: 3,
    rule: "P9",
    what: "A server that lost its disk votes again when it has any entry.",
    file: "src/engine/raft/state.ts",
    find: "if (!endsAbstention(this.#abstention, { index,",
    replace: "if (index === 0 && !endsAbstention(this.#abstention, { index,",
    focus: LOST_DISKS,
  },
  {
    name: "abstains-forever",
    seed: 3914,
    rule: "P9",
    what: "A server that has caught up does not vote again.",
    file: "src/engine/raft/state.ts",
    find: "if (!this.abstains) return;",
    replace: "return;",
    focus: LOST_DISKS,
  },
  {
    name: "replaced-in-old-term",
    seed: 31,
    rule: "P9",
    what: "A replaced server starts in a term that is not above those of all others.",
    file: "src/server/legacy/rejoin-by-term.ts",
    find: "Math.max(...statuses.map(({ term }) => term))",
    replace: "Math.max(0, Math.min(...statuses.map(({ term }) => term)) - 2)",
    focus: { ...LOST_DISKS, upgradeAtUs: NEVER_US },
  },
  {
    name: "wiped-disk-starts-fresh",
    seed: 2,
    rule: "P9",
    what: "A server that finds none of its files starts as a new one.",
    file: "src/engine/storage/server-storage.ts",
    find: "  await requireServer(fs, files, serverId);\n",
    replace:
      '  const members = [0, 1, 2].map((id) => ({ id, address: "", voter: true }));\n  await requireServer(fs, files, serverId).catch(() => createServerStorage(fs, stateDir, { clusterId: "simulated", serverId, members }));\n',
    focus: { ...LOST_DISKS, servers: 3 },
  },
];

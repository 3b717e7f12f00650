import { among } from "./focus.ts";
import type { Mutant } from "./mutant.ts";

/** Rules Y1 to Y5: following and taking over. */
export const standbyMutants: readonly Mutant[] = [
  {
    name: "standby-drops-lease",
    rule: "Y1",
    what: "A standby puts a key without its lease.",
    file: "src/engine/kv/standby/take-step.ts",
    find: "item.value, item.lease)",
    replace: "item.value, NO_LEASE)",
    focus: among(1, "secondFollower"),
  },
  {
    name: "claim-keeps-staged-parts",
    rule: "Y2",
    what: "The parts of an interrupted load stay for the next agent.",
    file: "src/engine/kv/standby/take-step.ts",
    find: 'case "claim":',
    replace: 'case "claim": return store;',
    focus: among(1, "loadDisturbed"),
  },
  {
    name: "standby-joins-histories",
    rule: "Y3",
    what: "An agent continues with any source that has reached the standby's revision.",
    file: "src/standby/continuation.ts",
    find: "  let after =",
    replace: '  if (revision > 0) return "continued";\n  let after =',
    focus: among(1, "sourceRolledBack"),
  },
  {
    name: "every-source-is-kin",
    rule: "Y4",
    what: "An agent loads the snapshot of a source that has lost its data.",
    file: "src/standby/kinship.ts",
    find: "  let sameChange =",
    replace: "  if (revision > 0) return true;\n  let sameChange =",
    focus: among(1, "sourceEmptied"),
  },
  {
    name: "silent-member-is-stopped",
    rule: "Y5",
    what: "A takeover counts a member that it cannot reach as stopped.",
    file: "src/standby/takeover/source-members.ts",
    find: 'port === "refused"',
    replace: 'port !== "open"',
    focus: among(1, "stopOnlySeeming"),
  },
];

import { CRASHES, POWER_LOSSES } from "./focus.ts";
import type { Mutant } from "./mutant.ts";

/** Rule P12: what a server serves after a start. */
export const restartMutants: readonly Mutant[] = [
  {
    name: "hint-taken-for-stop-mark",
    rule: "P12",
    what: "After a crash, a server serves as soon as it has applied its commit hint.",
    file: "src/engine/storage/log/commit-files.ts",
    find: "coversServed: marked !== null",
    replace: "coversServed: true",
    focus: CRASHES,
  },
  {
    name: "resumes-at-log-end",
    rule: "P12",
    what: "After a crash, a server serves as soon as it has applied its own log.",
    file: "src/engine/node/resumption.ts",
    find: "isOnlyVoter(status) ? status.lastLogIndex : Infinity",
    replace: "status.lastLogIndex",
    focus: POWER_LOSSES,
  },
  {
    name: "read-index-taken-for-committed",
    rule: "R11",
    what: "A follower commits the read index that it gets after a start, although it is that of an uncommitted no-op.",
    file: "src/engine/node/linearizable-reads.ts",
    find: "readIndex <= raft.status().commitIndex",
    replace: "true",
    focus: POWER_LOSSES,
  },
];

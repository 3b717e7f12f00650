import { CRASHES, LASTING_FILES, POWER_LOSSES } from "./focus.ts";
import type { Mutant } from "./mutant.ts";

/** Rules P12 and P13: what a server serves after a start, and that its files are fit for one. */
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
  {
    name: "damaged-log-kept",
    rule: "P13",
    what: "The checkpoint that is to replace a damaged log file keeps the log as any other does.",
    file: "src/engine/node/snapshots/snapshot-taker.ts",
    find: "this.#mendedThrough(snapshot.index) ?? 0",
    replace: "0",
    focus: LASTING_FILES,
  },
  {
    name: "state-file-not-scrubbed",
    rule: "P13",
    what: "Nobody reads the state file before the next start.",
    file: "src/engine/storage/file-scrubber.ts",
    find: "    await this.#checkStateFile();\n",
    replace: "",
    focus: LASTING_FILES,
  },
];

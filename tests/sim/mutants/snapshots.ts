import { NEVER_US } from "../../../src/sim/settings.ts";
import { LEFT_BEHIND, SNAPSHOT_CRASHES, targeting } from "./focus.ts";
import type { Mutant } from "./mutant.ts";

/** Rules S1 to S6: snapshots, and what they add to the rules for disks and replication. */
export const snapshotMutants: readonly Mutant[] = [
  {
    name: "log-removed-before-snapshot",
    seed: 3914,
    rule: "S2",
    violates: "Recovery",
    what: "Log files are deleted before the snapshot that replaces them is in use.",
    file: "src/engine/storage/running-storage.ts",
    find: "    await log.compact(through,",
    replace:
      "    await log.compact(through, (names) => stateFile.save({ log: names }));\n    await log.compact(through,",
    focus: SNAPSHOT_CRASHES,
  },
  {
    name: "frozen-data-changes",
    seed: 4681,
    rule: "S4",
    violates: "State Machine Safety",
    what: "A snapshot contains values that were written while it was taken.",
    file: "src/engine/kv/store/frozen-store.ts",
    find: "this.#store.history.idsBetween(this.compactedRevision, this.revision)",
    replace: "this.#store.history.idsBetween(this.compactedRevision, Infinity)",
    focus: { upgradeAtUs: NEVER_US },
  },
  {
    name: "install-acknowledged-early",
    seed: 3914,
    rule: "S2",
    violates: "Durable before acknowledged",
    what: "A follower reports a snapshot as installed before it is durable.",
    file: "src/engine/raft/snapshots.ts",
    find: "state.replyWhenDurable(rpc, reply, snapshot.index);",
    replace: "state.replyWhenDurable(rpc, reply);",
    focus: LEFT_BEHIND,
  },
  {
    name: "snapshot-never-resent",
    seed: 4,
    rule: "S6",
    violates: "Convergence",
    what: "A leader waits forever for the reply to a lost snapshot.",
    file: "src/engine/raft/snapshots.ts",
    find: "if (progress?.finishSnapshot(request) === true) progress.paused = true;",
    replace: "if (progress !== null && request.term < 0) progress.paused = true;",
    focus: LEFT_BEHIND,
  },
  {
    name: "log-never-compacted",
    seed: 1357,
    rule: "S2",
    violates: "Bounded log",
    what: "Snapshots are taken, but the log grows forever.",
    file: "src/engine/node/snapshots/snapshot-taker.ts",
    find: "raft.compact(snapshot, through,",
    replace: "raft.compact(snapshot, 0,",
    focus: targeting("checkIdleServers"),
  },
  {
    name: "replaced-snapshot-stays",
    seed: 1357,
    rule: "S1",
    violates: "Bounded files",
    what: "Replaced snapshots stay on the disk until the next start.",
    file: "src/engine/storage/running-storage.ts",
    find: "if (previous === null) return;",
    replace: "return;",
    focus: targeting("checkIdleServers"),
  },
];

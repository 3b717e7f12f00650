import { expect, test } from "bun:test";
import { LINEAGE_VERSION } from "../../../../src/engine/kv/cluster-version.ts";
import { encodeCommand } from "../../../../src/engine/kv/commands/command-codec.ts";
import { KvStateMachine } from "../../../../src/engine/kv/state-machine.ts";
import { areForked, HistoryReader } from "../../../../src/engine/node/checks/log-history.ts";
import type { NodeContext } from "../../../../src/engine/node/node-parts.ts";
import type { Entry } from "../../../../src/engine/raft/entry.ts";
import type { LogHistory } from "../../../../src/engine/raft/message.ts";
import { put } from "../node-cluster.ts";

/** Returns the history of a member that has applied nothing, and whose only entry puts the value. */
function unapplied(value: string): LogHistory {
  const machine = new KvStateMachine();
  machine.beginAt(LINEAGE_VERSION);
  const entry: Entry = {
    index: 1,
    term: 1,
    payload: { kind: "command", command: encodeCommand(put("k", value)) },
  };
  const raft = {
    status: () => ({ currentTerm: 1, commitIndex: 0, firstLogIndex: 1, lastLogIndex: 1 }),
    termAt: () => entry.term,
    entryAt: () => entry,
  } as unknown as NodeContext["raft"];
  return new HistoryReader({ raft, machine }).read();
}

test("D5: logs that differ in their first command are forked before it is applied", () => {
  expect(areForked(unapplied("a"), unapplied("a"))).toBe(false);
  expect(areForked(unapplied("a"), unapplied("b"))).toBe(true);
});

import { expect, test } from "bun:test";
import { PendingLeaderTransfers } from "../../../src/engine/node/pending-transfers.ts";
import type { RaftStatus } from "../../../src/engine/raft/status.ts";
import { FakeContext } from "./fake-context.ts";

const TRANSFERRING = {
  id: 0,
  role: "leader",
  currentTerm: 1,
  leaderId: 0,
  leaderTransferTarget: 1,
} as RaftStatus;

test.each<[string, Partial<RaftStatus>, unknown]>([
  ["fails when the leader gives up", {}, { kind: "failed" }],
  ["fails when the leader is elected again", { currentTerm: 2 }, { kind: "failed" }],
  [
    "is done when any other server leads",
    { role: "follower", currentTerm: 2, leaderId: 2 },
    { kind: "done", leaderId: 2 },
  ],
  [
    "waits until its deadline after the leader has stepped down",
    { role: "follower", leaderId: null },
    "pending",
  ],
  [
    "waits until its deadline for an election",
    { role: "follower", currentTerm: 2, leaderId: null },
    "pending",
  ],
])("a transfer %s", async (_, changes, expected) => {
  const node = new FakeContext();
  const transfers = new PendingLeaderTransfers(
    { status: () => TRANSFERRING, transferLeadership: () => ({ kind: "accepted", to: 1 }) },
    node.clock,
  );
  const outcome = transfers.begin(1, 100);
  transfers.resolveFinishedTransfers({ ...TRANSFERRING, leaderTransferTarget: null, ...changes });
  expect(await node.outcomeOf(outcome, 99)).toEqual(expected);
  if (expected === "pending") expect(await node.outcomeOf(outcome, 1)).toEqual({ kind: "failed" });
  expect(node.clock.timerCount).toBe(0);
});

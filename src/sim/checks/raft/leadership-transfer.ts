/** Checks the safety of leadership transfers (dissertation §3.10). timeouts.ts checks that they finish in time. */
import type { MemberId } from "../../../engine/raft/entry.ts";
import type { TimeoutNow } from "../../../engine/raft/message.ts";
import type { RaftStatus } from "../../../engine/raft/status.ts";
import type { ExpectedDisk } from "../expected-disk.ts";
import type { ObservedNode } from "./raft-invariants.ts";
import { check } from "../violation.ts";

export class LeadershipTransferChecker {
  readonly #expectedDiskOf: (id: MemberId) => ExpectedDisk;

  constructor(diskOf: (id: MemberId) => ExpectedDisk) {
    this.#expectedDiskOf = diskOf;
  }

  /**
   * Checks that a leader sends TimeoutNow only to a server that has its whole log. Otherwise the target could not win
   * the election.
   */
  onTimeoutNowSent(node: ObservedNode, to: MemberId): void {
    const { id, lastLogIndex } = node.status();
    const term = node.termAt(lastLogIndex) ?? 0;
    check("Leadership transfer", this.#expectedDiskOf(to).isOnCurrentOrLostDisk(lastLogIndex, term), () => {
      return `server ${id} asks server ${to} to take over, which lacks entry ${lastLogIndex} of term ${term}`;
    });
  }

  /** Checks that a TimeoutNow starts an election only if it comes from the leader of the server's current term. */
  onTimeoutNow({ term }: TimeoutNow, before: RaftStatus, after: RaftStatus): void {
    const isNewCandidate = after.role === "candidate" && before.role !== "candidate";
    check("Leadership transfer", !isNewCandidate || term === before.currentTerm, () => {
      return `server ${after.id} was in term ${before.currentTerm} and starts an election because the leader of term ${term} asked for it`;
    });
  }

  /** Checks that a leader appends nothing during a leadership transfer, so that the target can catch up. */
  checkAfterEvent(before: RaftStatus, after: RaftStatus): void {
    const transfers =
      before.leaderTransferTarget !== null && before.leaderTransferTarget === after.leaderTransferTarget;
    const grew = after.lastLogIndex > before.lastLogIndex;
    check("Leadership transfer", !(transfers && before.currentTerm === after.currentTerm && grew), () => {
      return `server ${after.id} transfers leadership to ${after.leaderTransferTarget} and appends entry ${after.lastLogIndex}`;
    });
  }
}

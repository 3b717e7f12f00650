/**
 * Leadership transfer (dissertation §3.10). That a transfer ends in time is checked in timeouts.ts.
 */
import type { MemberId } from "../../../engine/raft/entry.ts";
import type { TimeoutNow } from "../../../engine/raft/message.ts";
import type { RaftStatus } from "../../../engine/raft/raft.ts";
import type { ExpectedDisk } from "../expected-disk.ts";
import type { ObservedNode } from "./raft-invariants.ts";
import { check } from "../violation.ts";

export class LeadershipTransferChecker {
  readonly #expectedDiskOf: (id: MemberId) => ExpectedDisk;

  constructor(diskOf: (id: MemberId) => ExpectedDisk) {
    this.#expectedDiskOf = diskOf;
  }

  /** A leader asks server `to` to take over. `to` must have the whole log: otherwise it cannot win. */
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

  /** The log of a leader does not grow during a transfer, so that the other server can catch up. */
  afterStep(before: RaftStatus, after: RaftStatus): void {
    const transfers = before.transferTo !== null && before.transferTo === after.transferTo;
    const grew = after.lastLogIndex > before.lastLogIndex;
    check("Leadership transfer", !(transfers && before.currentTerm === after.currentTerm && grew), () => {
      return `server ${after.id} transfers leadership to ${after.transferTo} and appends entry ${after.lastLogIndex}`;
    });
  }
}

/** Checks that acknowledged entries are durable on their server (rule R9), and committed entries on a majority. */
import type { Entry, MemberId } from "../../engine/raft/entry.ts";
import { hasMajority } from "../../engine/raft/quorum.ts";
import type { LogPosition } from "../../engine/raft/snapshot-position.ts";
import type { CommittedLog } from "./raft/committed-log.ts";
import type { ExpectedDisk } from "./expected-disk.ts";
import { check } from "./violation.ts";

export class DurabilityChecker {
  readonly #committedLog: CommittedLog;
  readonly #expectedDiskOf: (id: MemberId) => ExpectedDisk;

  constructor(committed: CommittedLog, diskOf: (id: MemberId) => ExpectedDisk) {
    this.#committedLog = committed;
    this.#expectedDiskOf = diskOf;
  }

  /**
   * Checks that the entry which server `id` acknowledges is durable. `isStale` means that the server entered a later
   * term after it created the reply, and so may have truncated the entry. That is allowed, because the same truncation
   * could happen while the reply is delayed in the network.
   */
  checkAck(id: MemberId, { index, term }: LogPosition, isStale: boolean): void {
    const disk = this.#expectedDiskOf(id);
    const isDurable = disk.hasDurableEntry(index, term) || (isStale && disk.wasEverDurable(index, term));
    check("Durable before acknowledged", isDurable, () => {
      return `server ${id} acknowledged entry ${index} of term ${term}; durable there: ${disk.termAt(index) ?? "nothing"}`;
    });
    // The disk model has no term for an entry that is only in a snapshot. Such an entry is committed, so use the
    // committed log.
    const committed = this.#committedLog.termAt(index) ?? term;
    const isSame = disk.termAt(index) === term || isStale || committed === term;
    check("Durable before acknowledged", isSame, () => {
      return `server ${id} acknowledged entry ${index} of term ${term}, which was committed with term ${committed}`;
    });
  }

  /** Checks that an entry is durable on a majority when server `id` is the first to commit it. */
  checkCommit(id: MemberId, { index, term }: Entry, voters: readonly MemberId[]): void {
    const holders = voters.filter((voter) => this.#expectedDiskOf(voter).isOnCurrentOrLostDisk(index, term));
    check("Durable on a majority before committed", hasMajority(voters, new Set(holders)), () => {
      return `server ${id} committed entry ${index} of term ${term}, durable on [${holders.join()}] of [${voters.join()}]`;
    });
  }
}

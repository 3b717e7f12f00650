import { declarePendingWork } from "../../base/process/pending-work.ts";
import type { MemberId, Term } from "../raft/entry.ts";
import type { Raft } from "../raft/raft.ts";
import type { RaftStatus } from "../raft/status.ts";
import type { LeaderTransferRefusal } from "../raft/transfer.ts";
import type { Clock, Timer } from "../../base/clock.ts";

/** A leadership transfer's deadline, in election timeouts: one for the transfer, and the rest for the election. */
export const MAX_ELECTION_TIMEOUTS_PER_TRANSFER = 4;

/** The outcome of a leadership transfer (dissertation §3.10). */
export type LeaderTransferOutcome =
  /**
   * Another server has become the leader. `leaderId` is usually the transfer's target, but a different server may have
   * won the election.
   */
  | { readonly kind: "done"; readonly leaderId: MemberId }
  | { readonly kind: "notLeader"; readonly leaderId: MemberId | null }
  | { readonly kind: "refused"; readonly why: LeaderTransferRefusal }
  /** This server is still the leader, or no new leader was known before the deadline. */
  | { readonly kind: "failed" };

interface PendingLeaderTransfer {
  /** The term in which this server led. */
  readonly term: Term;
  readonly deadlineTimer: Timer;
  readonly settle: (outcome: LeaderTransferOutcome) => void;
}

/**
 * Tracks the leadership transfers that this server has begun. A transfer is pending until a new leader is known or its
 * deadline passes.
 */
export class PendingLeaderTransfers {
  readonly #raft: Pick<Raft, "transferLeadership" | "status">;
  readonly #clock: Clock;
  readonly #pending = new Set<PendingLeaderTransfer>();

  constructor(raft: Pick<Raft, "transferLeadership" | "status">, clock: Clock) {
    this.#raft = raft;
    this.#clock = clock;
    declarePendingWork("pending leadership transfers", () => this.#pending.size);
  }

  /** Begins a transfer as Raft.transferLeadership does. Resolves when a new leader is known, or after `deadlineMs`. */
  begin(to: MemberId | null, deadlineMs: number): Promise<LeaderTransferOutcome> {
    const begun = this.#raft.transferLeadership(to);
    if (begun.kind !== "accepted") return Promise.resolve(begun);
    const { currentTerm: term } = this.#raft.status();
    return new Promise((settle) => {
      const giveUp = (): void => this.#settle(transfer, { kind: "failed" });
      const transfer: PendingLeaderTransfer = {
        term,
        settle,
        deadlineTimer: this.#clock.setTimer(deadlineMs, giveUp),
      };
      this.#pending.add(transfer);
    });
  }

  /** Resolves the transfers that have succeeded or failed. Called during housekeeping. */
  resolveFinishedTransfers(status: RaftStatus): void {
    for (const transfer of this.#pending) {
      const outcome = transferOutcomeOrNull(transfer.term, status);
      if (outcome !== null) this.#settle(transfer, outcome);
    }
  }

  cancel(): void {
    for (const transfer of this.#pending) this.#settle(transfer, { kind: "failed" });
  }

  #settle(transfer: PendingLeaderTransfer, outcome: LeaderTransferOutcome): void {
    this.#pending.delete(transfer);
    transfer.deadlineTimer.cancel();
    transfer.settle(outcome);
  }
}

/** Returns the outcome of a transfer that began in `term`, or null while it is undecided. */
function transferOutcomeOrNull(term: Term, status: RaftStatus): LeaderTransferOutcome | null {
  const { id, role, currentTerm, leaderId, leaderTransferTarget } = status;
  if (currentTerm === term)
    return role === "leader" && leaderTransferTarget === null ? { kind: "failed" } : null;
  if (leaderId === null) return null;
  return leaderId === id ? { kind: "failed" } : { kind: "done", leaderId };
}

import type { MemberId, Term } from "../raft/entry.ts";
import type { Raft } from "../raft/raft.ts";
import type { RaftStatus } from "../raft/status.ts";
import type { TransferRefusal } from "../raft/transfer.ts";
import type { Clock, Timer } from "../../base/clock.ts";

/** A leadership transfer's deadline, in election timeouts: one for the transfer, and the rest for the election. */
export const TIMEOUTS_PER_TRANSFER = 4;

/** The outcome of a leadership transfer (dissertation §3.10). */
export type TransferOutcome =
  /**
   * Another server has become the leader. `leaderId` is usually the transfer's target, but a different server may have
   * won the election.
   */
  | { readonly kind: "done"; readonly leaderId: MemberId }
  | { readonly kind: "notLeader"; readonly leaderId: MemberId | null }
  | { readonly kind: "refused"; readonly why: TransferRefusal }
  /** This server is still the leader, or no new leader was known before the deadline. */
  | { readonly kind: "failed" };

interface PendingLeaderTransfer {
  /** The term in which this server led. */
  readonly term: Term;
  readonly timer: Timer;
  readonly settle: (outcome: TransferOutcome) => void;
}

/** Leadership transfers that this server has begun, until a new leader is known. */
export class PendingLeaderTransfers {
  readonly #raft: Pick<Raft, "transferLeadership" | "status">;
  readonly #clock: Clock;
  readonly #pending = new Set<PendingLeaderTransfer>();

  constructor(raft: Pick<Raft, "transferLeadership" | "status">, clock: Clock) {
    this.#raft = raft;
    this.#clock = clock;
  }

  /** Begins a transfer as Raft.transferLeadership does. Resolves when a new leader is known, or after `deadlineMs`. */
  begin(to: MemberId | null, deadlineMs: number): Promise<TransferOutcome> {
    const begun = this.#raft.transferLeadership(to);
    if (begun.kind !== "accepted") return Promise.resolve(begun);
    const { currentTerm: term } = this.#raft.status();
    return new Promise((settle) => {
      const giveUp = (): void => this.#settle(transfer, { kind: "failed" });
      const transfer: PendingLeaderTransfer = {
        term,
        settle,
        timer: this.#clock.setTimer(deadlineMs, giveUp),
      };
      this.#pending.add(transfer);
    });
  }

  /** Resolves the transfers that have succeeded or failed. Called during housekeeping. */
  settleFinished(status: RaftStatus): void {
    for (const transfer of this.#pending) {
      const outcome = transferOutcomeOrNull(transfer.term, status);
      if (outcome !== null) this.#settle(transfer, outcome);
    }
  }

  cancel(): void {
    for (const transfer of this.#pending) this.#settle(transfer, { kind: "failed" });
  }

  #settle(transfer: PendingLeaderTransfer, outcome: TransferOutcome): void {
    this.#pending.delete(transfer);
    transfer.timer.cancel();
    transfer.settle(outcome);
  }
}

/** Returns the outcome of a transfer that began in `term`, or null while it is undecided. */
function transferOutcomeOrNull(term: Term, status: RaftStatus): TransferOutcome | null {
  const { id, role, currentTerm, leaderId, transferTo } = status;
  if (currentTerm === term) return role === "leader" && transferTo === null ? { kind: "failed" } : null;
  if (leaderId === null) return null;
  return leaderId === id ? { kind: "failed" } : { kind: "done", leaderId };
}

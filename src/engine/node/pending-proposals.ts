import { declarePendingWork } from "../../base/process/pending-work.ts";
import { assert } from "../../base/assert.ts";
import type { ApplyResult } from "../kv/state-machine.ts";
import type { MembershipChangeRefusal } from "../raft/configuration.ts";
import type { LogIndex, MemberId, Term } from "../raft/entry.ts";
import type { ProposeResult } from "../raft/raft.ts";

/** The outcome of a write. In all cases but "done" and "unknown", nothing was written. */
export type CommandOutcome = OutcomeOfAppendedProposal | ProposalRefusal;

export type OutcomeOfAppendedProposal =
  /** The write is committed and applied on this server, possibly by an earlier attempt of the same request. */
  { readonly kind: "done"; readonly result: ApplyResult } | UnknownOutcome;

export type ProposalRefusal =
  | Exclude<ProposeResult, { readonly kind: "accepted" }>
  | { readonly kind: "overloaded" }
  | { readonly kind: "stopping" };

/** The outcome of a configuration change. In all cases but "done" and "unknown", nothing was changed. */
export type ConfigurationChangeOutcome =
  /** The change is committed. */
  | { readonly kind: "done" }
  | { readonly kind: "refused"; readonly why: MembershipChangeRefusal }
  | { readonly kind: "notLeader"; readonly leaderId: MemberId | null }
  | { readonly kind: "diskFull" }
  | { readonly kind: "stopping" }
  | UnknownOutcome;

/** The outcome of a proposal that was appended to the log, but may or may not be committed. */
interface UnknownOutcome {
  readonly kind: "unknown";
  readonly why: string;
}

interface PendingProposal<R> {
  readonly index: LogIndex;
  readonly term: Term;
  readonly commandBytes: number;
  readonly settle: (outcome: { readonly kind: "done"; readonly result: R } | UnknownOutcome) => void;
}

/** Tracks the proposals that this leader has appended to its log but not applied yet. `R` is the result of applying an entry. */
export class PendingProposals<R> {
  /** The pending proposals, in log order. */
  readonly #pending: PendingProposal<R>[] = [];
  readonly #maxCount: number;
  readonly #maxBytes: number;
  #totalCommandBytes = 0;
  #unknownOutcomeCount = 0;
  /**
   * For each recent tick, oldest first, the log index of the newest proposal that was pending then. This detects
   * timeouts without a timer per proposal.
   */
  readonly #newestProposalIndexAtEachTick: LogIndex[] = [];
  /** How many of the oldest proposals have timed out. They still count against the limits, because their entries use memory. */
  #timedOutProposalCount = 0;

  constructor(maxCount: number, maxBytes: number) {
    this.#maxCount = maxCount;
    this.#maxBytes = maxBytes;
    declarePendingWork("pending proposals", () => this.#pending.length);
    declarePendingWork("bytes of pending proposals", () => this.#totalCommandBytes);
  }

  get totalCommandBytes(): number {
    return this.#totalCommandBytes;
  }

  get count(): number {
    return this.#pending.length;
  }

  /** The number of proposals that have ended with the outcome "unknown". */
  get unknownOutcomeCount(): number {
    return this.#unknownOutcomeCount;
  }

  get hasTimedOutProposals(): boolean {
    return this.#timedOutProposalCount > 0;
  }

  /** Called at every tick. Answers "unknown" to callers that have waited for `maxTicks`. */
  tick(maxTicks: number): void {
    this.#newestProposalIndexAtEachTick.push(this.#pending.at(-1)?.index ?? 0);
    if (this.#newestProposalIndexAtEachTick.length <= maxTicks) return;
    const overdueIndex = this.#newestProposalIndexAtEachTick.shift() ?? 0;
    for (;;) {
      const proposal = this.#pending[this.#timedOutProposalCount];
      if (proposal === undefined || proposal.index > overdueIndex) return;
      this.#timedOutProposalCount += 1;
      this.#unknownOutcomeCount += 1;
      proposal.settle({ kind: "unknown", why: "it was not committed in time" });
    }
  }

  hasCapacityFor(bytes: number): boolean {
    return (
      this.count < this.#maxCount && (this.count === 0 || this.#totalCommandBytes + bytes <= this.#maxBytes)
    );
  }

  add(proposal: PendingProposal<R>): void {
    assert(proposal.index > (this.#pending.at(-1)?.index ?? 0), "proposals come in the order of the log");
    this.#pending.push(proposal);
    this.#totalCommandBytes += proposal.commandBytes;
  }

  /** Answers the proposal at an applied index, if there is one. */
  settleApplied(index: LogIndex, term: Term, result: R): void {
    const proposal = this.#pending[0];
    if (proposal?.index !== index) return;
    this.#pending.shift();
    this.#totalCommandBytes -= proposal.commandBytes;
    if (this.#timedOutProposalCount > 0) {
      this.#timedOutProposalCount -= 1;
      return;
    }
    // A different term means that a new leader has overwritten this proposal's entry with another one.
    if (proposal.term === term) {
      proposal.settle({ kind: "done", result });
    } else {
      this.#unknownOutcomeCount += 1;
      proposal.settle({ kind: "unknown", why: "another leader's entry has replaced it" });
    }
  }

  /** Answers "unknown" to all callers. */
  settleAllAsUnknown(why: string): void {
    const all = this.#pending.splice(0).slice(this.#timedOutProposalCount);
    this.#timedOutProposalCount = 0;
    this.#newestProposalIndexAtEachTick.length = 0;
    this.#totalCommandBytes = 0;
    this.#unknownOutcomeCount += all.length;
    for (const proposal of all) proposal.settle({ kind: "unknown", why });
  }
}

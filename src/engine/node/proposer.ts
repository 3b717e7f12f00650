/** Appends commands and membership changes to a leader's log, and answers their callers when the outcome is known. */
import { withCommandTimestamp } from "../kv/commands/command-codec.ts";
import type { ApplyResult } from "../kv/state-machine.ts";
import type { ConfigurationChange } from "../raft/configuration.ts";
import type { LogIndex, Term } from "../raft/entry.ts";
import type { ProposeResult, Raft } from "../raft/raft.ts";
import { LOG_ORIGIN } from "../raft/snapshot-position.ts";
import type { ClusterWallClock } from "./checks/time-of-day.ts";
import type { NodeContext } from "./node-parts.ts";
import {
  PendingProposals,
  type ConfigurationChangeOutcome,
  type ProposalRefusal,
  type OutcomeOfAppendedProposal,
} from "./pending-proposals.ts";
import type { LowDiskWriteGuard } from "./maintenance/disk-admission.ts";

/** How long a caller waits for its write to be committed, as at etcd. */
const COMMIT_TIMEOUT_MS = 7000;

export class Proposer {
  readonly #node: NodeContext;
  readonly #raft: Raft;
  readonly #lowDiskWriteGuard: LowDiskWriteGuard;
  readonly #wallClock: ClusterWallClock;
  readonly #pendingWrites: PendingProposals<ApplyResult>;
  readonly #configurationChanges = new PendingProposals<null>(Infinity, Infinity);
  /** The log position of the last change to users or roles that this server has proposed. */
  #lastAuthChangePosition = LOG_ORIGIN;

  constructor(node: NodeContext, admission: LowDiskWriteGuard, time: ClusterWallClock) {
    this.#wallClock = time;
    this.#lowDiskWriteGuard = admission;
    this.#node = node;
    this.#raft = node.raft;
    this.#pendingWrites = new PendingProposals(node.limits.maxPendingProposals, node.limits.maxPendingBytes);
  }

  /** Statistics about the pending client writes. */
  get pendingWriteStats(): Pick<
    PendingProposals<ApplyResult>,
    "count" | "unknownOutcomeCount" | "hasTimedOutProposals"
  > {
    return this.#pendingWrites;
  }

  propose(
    command: Buffer,
    changesRights: boolean,
    settle: (outcome: OutcomeOfAppendedProposal) => void,
  ): ProposeResult | ProposalRefusal {
    if (!this.#pendingWrites.hasCapacityFor(command.length)) return { kind: "overloaded" };
    const refusal = this.#lowDiskWriteGuard.rejectionReason(command, this.#pendingWrites.totalCommandBytes);
    if (refusal !== null) return { kind: refusal };
    const timeMs = this.#wallClock.nowEpochMs();
    const stamped = timeMs === null ? command : withCommandTimestamp(command, timeMs);
    const proposed = this.#raft.propose({ kind: "command", command: stamped });
    if (proposed.kind !== "accepted") return proposed;
    const { index, term } = proposed;
    if (changesRights) this.#lastAuthChangePosition = proposed;
    this.#pendingWrites.add({ index, term, commandBytes: command.length, settle });
    this.#node.requestTurn();
    return proposed;
  }

  get lastAuthChangeIndex(): LogIndex {
    const { noopIndex, currentTerm } = this.#raft.status();
    return noopIndex !== null && this.#lastAuthChangePosition.term === currentTerm
      ? this.#lastAuthChangePosition.index
      : (noopIndex ?? 0);
  }

  changeConfiguration(change: ConfigurationChange): Promise<ConfigurationChangeOutcome> {
    const changed = this.#raft.changeConfiguration(change);
    if (changed.kind !== "accepted") return Promise.resolve(changed);
    const { index, term } = changed;
    return new Promise((settle) => {
      this.#configurationChanges.add({
        index,
        term,
        commandBytes: 0,
        settle: (outcome) => settle(outcome.kind === "done" ? { kind: "done" } : outcome),
      });
      this.#node.wake();
    });
  }

  tick(): void {
    this.#pendingWrites.tick(COMMIT_TIMEOUT_MS / this.#node.tickMs);
  }

  /** Answers the proposer of an applied entry. `result` is null for an entry without a command. */
  settleApplied(index: LogIndex, term: Term, result: ApplyResult | null): void {
    if (result === null) this.#configurationChanges.settleApplied(index, term, null);
    else this.#pendingWrites.settleApplied(index, term, result);
  }

  /** Whether pending proposals must be failed, because this server is no longer the leader. */
  get mustFailPendingProposals(): boolean {
    return (
      this.#pendingWrites.count + this.#configurationChanges.count > 0 &&
      this.#raft.status().role !== "leader"
    );
  }

  settleAllAsUnknown(why: string): void {
    this.#pendingWrites.settleAllAsUnknown(why);
    this.#configurationChanges.settleAllAsUnknown(why);
  }
}

/** Serves writes and requests that are routed to the leader, whether they come from a follower or from the leader itself. */
import type { Node } from "../../engine/node/node.ts";
import type { ProposalRefusal } from "../../engine/node/pending-proposals.ts";
import type { LogPosition } from "../../engine/raft/snapshot-position.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import type {
  ForwardRequest,
  ForwardReply,
  LeaderRefusal,
  LeaderOnlyRequest,
  ReplyToLeaderOnlyRequest,
  QuotaBlockedCommand,
} from "./leader-link.ts";
import { forwardedProposal, type Proposal } from "../../engine/kv/commands/proposal.ts";

/** Handles a leader-only request after leadership has been confirmed. May reject with GrpcError. */
export type LeaderOnlyRequestHandler = (
  body: Buffer,
  timeoutMs: number,
  author: string,
) => Promise<Buffer> | Buffer;

/** Hooks for leader-only requests that must not wait while a large entry is applied. */
export interface HooksToAvoidWaitingForApply {
  /** Called as soon as the request reaches the leader, before leadership and permissions are checked. */
  onRequestArrived(body: Buffer): void;
  /** Returns whether the answer depends on entries that are not applied yet. */
  dependsOnUnappliedEntries(body: Buffer): boolean;
}

/** Releases the quota that `reserveQuotaOrRefuse` reserved for a command. Call it when the command is no longer in flight. */
export type ReleaseQuota = () => void;

/** Checks commands against quotas before they are proposed (api/limits/quota-gate.ts). */
export interface ProposalQuotaGate {
  /** Whether quotas are being enforced. If not, every command passes, and `reserveQuotaOrRefuse` must not be called. */
  readonly hasAnyQuota: boolean;
  /**
   * Checks a command against the quotas, and returns:
   * - If the command may be proposed, a callback that releases the quota reserved for it.
   * - If the command is refused, the error message for the client.
   * - If the gate cannot decide yet, `QUOTA_ERROR_MEANING_RETRY_LATER`.
   */
  reserveQuotaOrRefuse(command: Buffer): ReleaseQuota | string;
}

const EMPTY_RESPONSE = Buffer.alloc(0);

const REFUSAL_TO_SEND_BY_PROPOSAL_OUTCOME: Readonly<Record<ProposalRefusal["kind"], LeaderRefusal>> = {
  notLeader: "notLeader",
  transferring: "notLeader",
  stopping: "notLeader",
  overloaded: "overloaded",
  diskFull: "diskFull",
  diskStalled: "diskStalled",
};

export class ForwardHandler {
  quotaGate: ProposalQuotaGate | null = null;
  readonly #node: Node;
  readonly #handlersByTopic = new Map<string, LeaderOnlyRequestHandler>();
  readonly #hooksToAvoidApplyWaitByTopic = new Map<string, HooksToAvoidWaitingForApply>();
  readonly #topicsWithoutConfirmation = new Set<string>();

  constructor(node: Node) {
    this.#node = node;
  }

  registerHandler(
    topic: string,
    answerer: LeaderOnlyRequestHandler,
    urgency: HooksToAvoidWaitingForApply | null = null,
  ): void {
    this.#handlersByTopic.set(topic, answerer);
    if (urgency !== null) this.#hooksToAvoidApplyWaitByTopic.set(topic, urgency);
  }

  /** Saves a round trip for a request that has no effect at a deposed leader, and whose answer depends on no entry. */
  skipConfirmationOfLeadership(topic: string): void {
    this.#topicsWithoutConfirmation.add(topic);
  }

  /**
   * Proposes the commands that a follower has forwarded. Throws RaftKvError "invalidArgument" if a command is
   * malformed, because applying it would crash every member.
   */
  proposeForwarded(
    { commands, checkedIndex, from }: ForwardRequest,
    reply: (reply: ForwardReply) => void,
  ): void {
    const proposals = commands.map(forwardedProposal);
    const last = this.propose(proposals, checkedIndex, reply);
    if (last !== null && from !== undefined) this.#node.markEntryAwaitedByFollower(from, last.index);
  }

  /**
   * Proposes commands until one is refused, and returns the log position of the last one appended. Calls `reply` once,
   * when all appended commands have settled. If none was appended, calls `reply` synchronously and returns null.
   */
  propose(
    proposals: readonly Proposal[],
    checkedIndex: number,
    reply: (reply: ForwardReply) => void,
  ): LogPosition | null {
    const node = this.#node;
    let refusal = this.#checkLeadershipAndAuthIndex(this.#countingNoopAsChecked(checkedIndex));
    let [accepted, settled] = [0, 0];
    let last: LogPosition | null = null;
    let isCommitted = true;
    let withheld: QuotaBlockedCommand[] | undefined;
    const gate = this.quotaGate?.hasAnyQuota === true ? this.quotaGate : null;
    const finish = (): void =>
      reply({
        accepted,
        withheld,
        refusal,
        rightsIndex: node.lastAuthChangeIndex,
        committedPosition: isCommitted ? last : null,
      });
    const settle = ({ kind }: { readonly kind: "done" | "unknown" }): void => {
      isCommitted &&= kind === "done";
      settled += 1;
      if (settled === accepted) finish();
    };
    for (const { bytes, changesAuth } of refusal === null ? proposals : []) {
      const ticket = gate?.reserveQuotaOrRefuse(bytes);
      if (typeof ticket === "string") {
        (withheld ??= []).push({ at: accepted, error: ticket });
        accepted += 1;
        settled += 1;
        continue;
      }
      const outcome = node.propose(
        bytes,
        changesAuth,
        ticket === undefined
          ? settle
          : (end) => {
              ticket();
              settle(end);
            },
      );
      if (outcome.kind !== "accepted") {
        ticket?.();
        refusal = REFUSAL_TO_SEND_BY_PROPOSAL_OUTCOME[outcome.kind];
        break;
      }
      accepted += 1;
      last = outcome;
    }
    if (accepted === settled) finish();
    return last;
  }

  async handleAskLeader({
    topic,
    body,
    checkedIndex,
    timeoutMs,
    asker,
    author = "",
  }: LeaderOnlyRequest): Promise<ReplyToLeaderOnlyRequest> {
    const node = this.#node;
    const urgency = this.#hooksToAvoidApplyWaitByTopic.get(topic);
    let leads = node.status().role === "leader";
    if (leads && !this.#topicsWithoutConfirmation.has(topic)) {
      urgency?.onRequestArrived(body);
      const { majorityAcknowledged, waitUntilApplied } = node.confirmLeadership(asker);
      leads = await majorityAcknowledged;
      if (leads && (urgency?.dependsOnUnappliedEntries(body) ?? true)) leads = await waitUntilApplied();
    }
    const refusal = leads ? this.#checkLeadershipAndAuthIndex(checkedIndex) : "notLeader";
    const answer = refusal === null ? await this.#runHandler(topic, body, timeoutMs, author) : EMPTY_RESPONSE;
    const index = node.appliedIndex;
    const term = node.termAt(index);
    const committed = term === null ? null : { index, term };
    return { refusal, answer, rightsIndex: node.lastAuthChangeIndex, committedPosition: committed };
  }

  async #runHandler(
    topic: string,
    body: Buffer,
    timeoutMs: number,
    author: string,
  ): Promise<Buffer | GrpcError> {
    const answerer = this.#handlersByTopic.get(topic);
    if (answerer === undefined)
      return new GrpcError(STATUS.unimplemented, `the leader does not serve ${topic}`);
    try {
      return await answerer(body, timeoutMs, author);
    } catch (error) {
      if (error instanceof GrpcError) return error;
      throw error;
    }
  }

  /**
   * A new leader's no-op changes neither rights nor quotas. So if the writer and this leader have applied all before it,
   * writes need not wait a round trip for its commit.
   */
  #countingNoopAsChecked(checkedIndex: number): number {
    const isJustBeforeNoop = checkedIndex + 1 === this.#node.status().noopIndex;
    return isJustBeforeNoop && this.#node.appliedIndex >= checkedIndex ? checkedIndex + 1 : checkedIndex;
  }

  #checkLeadershipAndAuthIndex(checkedIndex: number): LeaderRefusal | null {
    if (this.#node.status().role !== "leader") return "notLeader";
    return checkedIndex < this.#node.lastAuthChangeIndex ? "behind" : null;
  }
}

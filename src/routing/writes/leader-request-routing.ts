/** Routes a leader-only request, such as a lease renewal, to the leader. Retries at the next leader if the term changes. */
import { declarePendingWork } from "../../base/process/pending-work.ts";
import { callTimeoutMs } from "../../net/grpc/client/round-trips.ts";
import { pause } from "../../base/clock.ts";
import type { MemberId, Term } from "../../engine/raft/entry.ts";
import type { GrpcError } from "../../net/grpc/status.ts";
import type { ForwardHandler } from "./forward-handler.ts";
import type { LeaderOnlyRequest, ReplyToLeaderOnlyRequest, NoReplyCause } from "./leader-link.ts";
import type { WriteCaller } from "./pending-writes.ts";
import { ROUTING_RETRY_DELAY_MS, type RoutingDependencies } from "./write-routing.ts";

/**
 * How long to wait for this member to apply a membership or similar change that the leader has confirmed. The wait is
 * bounded because a removed member never applies its removal.
 */
const LOCAL_APPLY_TIMEOUT_MS = 250;

export interface LeaderOnlyRequestOptions extends Omit<WriteCaller, "failsIfNotLeader"> {
  /**
   * Whether the request changes state. If so, it is not retried after an unknown outcome: the retry could fail because
   * the first attempt succeeded.
   */
  readonly changesState: boolean;
}

/** The leader's response or error, or a local failure. After "timedOut", a change may still have taken effect. */
export type LeaderOnlyRequestOutcome = Buffer | GrpcError | "denied" | "timedOut";

export class LeaderOnlyRequestRouting {
  readonly #dependencies: RoutingDependencies;
  readonly #forwardHandler: ForwardHandler;
  /** One callback for each request that awaits a reply from the leader of `#lastSeenTerm`. A new term aborts these waits. */
  readonly #callbacksToAbortAttempts = new Set<(reply: NoReplyCause) => void>();
  #lastSeenTerm: Term = 0;

  constructor(parts: RoutingDependencies, forwardHandler: ForwardHandler) {
    this.#dependencies = parts;
    this.#forwardHandler = forwardHandler;
    parts.node.addObserver({
      afterTurn: () => {
        if (this.#callbacksToAbortAttempts.size > 0) this.#abortAttemptsIfTermChanged();
      },
    });
    declarePendingWork("requests to the leader", () => this.#callbacksToAbortAttempts.size);
  }

  async askLeader(
    topic: string,
    body: Buffer,
    asker: LeaderOnlyRequestOptions,
  ): Promise<LeaderOnlyRequestOutcome> {
    const { node, clock } = this.#dependencies;
    for (; clock.nowMs() < asker.deadlineMs; await pause(clock, ROUTING_RETRY_DELAY_MS)) {
      const { id, leaderId, currentTerm: term } = node.status();
      if (leaderId === null) continue;
      if (!asker.hasPermission()) return "denied";
      const timeoutMs = Math.ceil(asker.deadlineMs - clock.nowMs());
      const leaderRequest = { topic, body, checkedIndex: node.appliedIndex, timeoutMs, author: asker.author };
      const reply = await (leaderId === id
        ? this.#forwardHandler.handleAskLeader(leaderRequest)
        : this.#send(leaderId, { ...leaderRequest, asker: { id, term } }, asker));
      const outcome = await this.#handleReply(reply, asker);
      if (typeof outcome !== "string") return outcome;
      if (outcome === "lost" && asker.changesState) break;
    }
    return "timedOut";
  }

  #send(
    leaderId: MemberId,
    leaderRequest: LeaderOnlyRequest,
    { changesState }: LeaderOnlyRequestOptions,
  ): Promise<ReplyToLeaderOnlyRequest | NoReplyCause> {
    this.#abortAttemptsIfTermChanged();
    return new Promise((resolve) => {
      const settle = (reply: ReplyToLeaderOnlyRequest | NoReplyCause): void => {
        this.#callbacksToAbortAttempts.delete(settle);
        resolve(reply);
      };
      // Keep waiting for a state-changing request even if the term changes. The request, such as MoveLeader, may cause
      // the new term, and only the former leader knows its outcome.
      if (!changesState) this.#callbacksToAbortAttempts.add(settle);
      this.#dependencies.link.askLeader(leaderId, leaderRequest, settle);
    });
  }

  async #handleReply(
    reply: ReplyToLeaderOnlyRequest | NoReplyCause,
    { changesState }: LeaderOnlyRequestOptions,
  ): Promise<Buffer | GrpcError | NoReplyCause> {
    if (typeof reply === "string") return reply;
    const { node, clock } = this.#dependencies;
    const { committedPosition, refusal, answer } = reply;
    if (committedPosition !== null && committedPosition.index > node.appliedIndex)
      node.learnCommitted(committedPosition);
    if (refusal !== null) return "unseen";
    const untilMs =
      clock.nowMs() +
      (changesState ? callTimeoutMs(LOCAL_APPLY_TIMEOUT_MS, node.farthestVoterRoundTripMs) : 0);
    while (node.appliedIndex < (committedPosition?.index ?? 0) && clock.nowMs() < untilMs)
      await pause(clock, 1);
    return answer;
  }

  #abortAttemptsIfTermChanged(): void {
    const { currentTerm } = this.#dependencies.node.status();
    if (currentTerm !== this.#lastSeenTerm) for (const end of this.#callbacksToAbortAttempts) end("lost");
    this.#lastSeenTerm = currentTerm;
  }
}

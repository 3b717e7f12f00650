/**
 * Sends one call to the leader, across leader changes, until its deadline.
 *
 * The known leader gets all the remaining time, so a slow leader is not asked twice. After 250 ms without a reply, the
 * servers are polled for a new leader. An unanswered call is resent only if a new leader is found, or if the connection breaks.
 *
 * Example: leader 0 freezes on a call with a 5 s deadline. Polling starts at 250 ms, and finds at 600 ms that server 2
 * leads. Server 2 gets the call with the remaining 4.4 s.
 */
import { backoffMs, type Backoff } from "../base/backoff.ts";
import { remainingMs, type CallTimeLimit, type Deadline } from "../base/deadline.ts";
import type { MemberRpcClient } from "./server-clients.ts";
import { ATTEMPT_HAD_NO_EFFECT, type AttemptOutcome } from "./attempt-outcome.ts";
import type { ClusterConnection, TermLeader } from "./cluster-connection.ts";
import { failedReply, type ReplyFromFrontend } from "./frontend-reply.ts";

/** Sends a call to one server, and calls `done` once with the classified outcome. */
export type SendToServerFunction = (
  client: MemberRpcClient,
  timeoutMs: number,
  done: (outcome: AttemptOutcome) => void,
) => void;

export interface LeaderCall {
  readonly send: SendToServerFunction;
  /** The outcome of an attempt that is abandoned without an answer. */
  readonly outcomeIfAbandoned: AttemptOutcome;
  /** Whether the call may be retried after an attempt whose outcome is unknown. */
  readonly isSafeToRetry: boolean;
}

export type CallResult =
  { readonly kind: "answered"; readonly reply: ReplyFromFrontend } | CallNotServedByLeader;

export interface CallNotServedByLeader {
  readonly kind: "unserved";
  /** Whether an attempt may have taken effect, or still may. */
  readonly mayHaveTakenEffect: boolean;
  readonly reason: string;
  /** Whether the call was never sent, because no leader was found. */
  readonly isUnsent?: boolean;
}

/** How long to wait for the known leader's reply before searching for a new leader. */
const SEARCH_FOR_NEW_LEADER_AFTER_MS = 250;
/** The pause between failed attempts. */
const RETRY_BACKOFF: Backoff = { firstMs: 10, maxMs: 100 };

export async function callLeader(
  cluster: ClusterConnection,
  call: LeaderCall,
  budget: CallTimeLimit,
): Promise<CallResult> {
  const { deadline } = budget;
  let mayHaveTakenEffect = false;
  let reason: string | null = null;
  let retries = 0;
  while (remainingMs(deadline) > 0) {
    const leader = await cluster.waitForLeader(deadline);
    if (leader === null || remainingMs(deadline) === 0) break;
    const outcome = await sendToLeaderOnce(cluster, leader, call, deadline);
    if (outcome.kind === "answered") {
      if (!mayHaveTakenEffect || outcome.reply.code === "OK") return outcome;
      // The leader refuses this attempt, but an earlier one may still take effect.
      reason = outcome.reply.error ?? reason;
      break;
    }
    mayHaveTakenEffect ||= outcome.mayHaveTakenEffect;
    reason = outcome.reason ?? reason;
    cluster.forgetLeader(leader);
    if (mayHaveTakenEffect && !call.isSafeToRetry) break;
    await Bun.sleep(Math.min(backoffMs(RETRY_BACKOFF, retries), remainingMs(deadline)));
    retries += 1;
  }
  return {
    kind: "unserved",
    mayHaveTakenEffect,
    reason: explainWhyNoLeaderServedCall(cluster, budget, reason),
    isUnsent: retries === 0 && !mayHaveTakenEffect,
  };
}

/** Returns the reply to a call that was not served. */
export function errorReplyForUnservedCall({
  mayHaveTakenEffect,
  reason,
}: CallNotServedByLeader): ReplyFromFrontend {
  return mayHaveTakenEffect
    ? failedReply(
        "UNKNOWN_OUTCOME",
        `outcome unknown: ${stripClaimThatNothingWasDone(reason)}; the call may still take effect`,
      )
    : failedReply("UNAVAILABLE", `${reason}: nothing was done; see "raftkv status"`);
}

/**
 * Strips a trailing "nothing was written" or similar from the last attempt's error, because an earlier attempt may have
 * taken effect.
 */
function stripClaimThatNothingWasDone(refusal: string): string {
  return refusal.replace(/[:;] nothing was (?:written|changed|done)\b.*$/, "");
}

/**
 * Sends the call once. Resolves when the leader answers, the connection breaks, the deadline passes, or another leader
 * is elected.
 */
function sendToLeaderOnce(
  cluster: ClusterConnection,
  leader: TermLeader,
  call: LeaderCall,
  deadline: Deadline,
): Promise<AttemptOutcome> {
  const client = cluster.closed ? null : cluster.clientForMember(leader.id);
  if (client === null) return Promise.resolve(ATTEMPT_HAD_NO_EFFECT);
  return new Promise((resolve) => {
    let unwatch: (() => void) | null = null;
    const settle = (outcome: AttemptOutcome): void => {
      clearTimeout(suspicion);
      unwatch?.();
      resolve(outcome);
    };
    const suspicion = setTimeout(() => {
      unwatch = cluster.watchForNewLeader(leader, () => settle(call.outcomeIfAbandoned));
    }, SEARCH_FOR_NEW_LEADER_AFTER_MS);
    call.send(client, remainingMs(deadline), settle);
  });
}

function explainWhyNoLeaderServedCall(
  cluster: ClusterConnection,
  { timeoutMs }: CallTimeLimit,
  reason: string | null,
): string {
  if (cluster.closed) return "the cluster was replaced or stopped";
  const explanation = reason === null ? "" : `; the last leader reported: ${reason}`;
  return `no leader served the call within ${Math.round(timeoutMs)} ms${explanation}`;
}

/**
 * Sends one call to the leader, across leader changes, until its deadline.
 *
 * The known leader gets all the remaining time, so a slow leader is not asked twice. After 250 ms without a reply, the
 * servers are polled for a new leader. An unanswered call is resent only if a new leader is found, or if the connection breaks.
 *
 * Example: leader 0 freezes on a call with a 5 s deadline. Polling starts at 250 ms, and finds at 600 ms that server 2
 * leads. Server 2 gets the call with the remaining 4.4 s.
 */
import { backoffMs, type Backoff } from "../../base/backoff.ts";
import { deadlineIn, remainingMs, type CallTimeLimit, type Deadline } from "../../base/deadline.ts";
import type { MemberRpcClient } from "./server-clients.ts";
import { ATTEMPT_HAD_NO_EFFECT, ATTEMPT_OUTCOME_UNKNOWN, type AttemptOutcome } from "./attempt-outcome.ts";
import {
  SEARCH_FOR_NEW_LEADER_AFTER_MS,
  type ClusterConnection,
  type TermLeader,
} from "./cluster-connection.ts";
import { failedReply, type ReplyFromFrontend } from "./frontend-reply.ts";

/** Sends a call to one server, and calls `done` once with the classified outcome. */
export type SendToServerFunction = (
  client: MemberRpcClient,
  timeoutMs: number,
  done: (outcome: AttemptOutcome) => void,
) => void;

/**
 * A "write" takes effect once however often it is sent. A "change" does not, so it is not sent again after an attempt
 * whose outcome is unknown. A "localRead" may return stale data, and goes to any member if there is no leader.
 */
export type LeaderCallKind = "write" | "change" | "read" | "localRead";

export interface LeaderCall {
  readonly kind: LeaderCallKind;
  readonly send: SendToServerFunction;
  /** Whether the client has given up. */
  readonly isCancelled?: boolean;
  /** Whether the client prefers an error to a long wait for a leader. */
  readonly needsLeader?: boolean;
  /** Until an attempt may have taken effect, the call gives up at this time. The default is its deadline. */
  readonly deadlineWithoutEffect?: Deadline;
}

export type CallResult =
  { readonly kind: "answered"; readonly reply: ReplyFromFrontend } | CallNotServedByLeader;

export interface CallNotServedByLeader {
  readonly kind: "unserved";
  /** Whether an attempt may have taken effect, or still may. */
  readonly mayHaveTakenEffect: boolean;
  readonly reason: string;
  /** Whether the call has ended while it waited for a leader. */
  readonly lacksLeader?: boolean;
}

/** The pause between failed attempts. */
const RETRY_BACKOFF: Backoff = { firstMs: 10, maxMs: 100 };
/**
 * A refused write is sent again only if this much time is left, or a tenth of a short timeout. An attempt that times out
 * would turn the refusal into an unknown outcome.
 */
const MIN_TIME_FOR_RETRY_MS = 100;
/** A local read goes to another member once the leader has been missing for this long. */
const LOCAL_READ_PATIENCE_MS = 500;
/** A call that `needsLeader` fails once the leader has been missing for this long, which outlasts a usual election. */
const NEEDS_LEADER_PATIENCE_MS = 1000;
/** Both kinds of call wait at least for one poll. */
const MIN_PATIENCE_MS = 50;

export async function callLeader(
  cluster: ClusterConnection,
  call: LeaderCall,
  budget: CallTimeLimit,
): Promise<CallResult> {
  const { kind, needsLeader = false, deadlineWithoutEffect = budget.deadline } = call;
  const acceptsFollower = kind === "localRead" && !needsLeader;
  const hasEffect = kind === "write" || kind === "change";
  let deadline = deadlineWithoutEffect;
  let mayHaveTakenEffect = false;
  let lacksLeader = false;
  let reason: string | null = null;
  for (let retries = 0; remainingMs(deadline) > 0 && !cluster.closed;) {
    let target = cluster.leader;
    if (target === null) {
      const patienceMs = mayHaveTakenEffect ? Infinity : patienceForLeaderMs(cluster, call, deadline);
      target = await cluster.waitForLeader(Math.min(deadline, deadlineIn(patienceMs)));
      lacksLeader = target === null;
      if (call.isCancelled || remainingMs(deadline) === 0 || (lacksLeader && !acceptsFollower)) break;
    }
    if (acceptsFollower && (target === null || retries > 0)) target = cluster.bestAnsweringMember() ?? target;
    if (target === null) continue;
    if (hasEffect && retries > 0 && !mayHaveTakenEffect && isTooLateToRetry(budget)) break;
    const outcome = await sendOnce(cluster, target, call, budget.deadline);
    if (outcome.kind === "answered") {
      if (!mayHaveTakenEffect || outcome.reply.code === "OK") return outcome;
      // The leader refuses this attempt, but an earlier one may still take effect.
      reason = outcome.reply.error ?? reason;
      break;
    }
    mayHaveTakenEffect ||= outcome.mayHaveTakenEffect && hasEffect;
    if (mayHaveTakenEffect) deadline = budget.deadline;
    reason = outcome.reason ?? reason;
    // A healthy leader may miss a short deadline. Other calls go on using it, while it is checked.
    const wasHasty = budget.timeoutMs < SEARCH_FOR_NEW_LEADER_AFTER_MS && remainingMs(budget.deadline) < 1;
    if (call.isCancelled || wasHasty) {
      cluster.checkLeaderSoon();
      break;
    }
    if (acceptsFollower) cluster.avoidForLocalReads(target);
    cluster.forgetLeader(target);
    if (remainingMs(deadline) === 0 || (mayHaveTakenEffect && kind === "change")) break;
    await Bun.sleep(Math.min(backoffMs(RETRY_BACKOFF, retries++), remainingMs(deadline)));
  }
  return {
    kind: "unserved",
    mayHaveTakenEffect,
    reason: explainWhyNoLeaderServedCall(cluster, budget, reason),
    lacksLeader,
  };
}

function isTooLateToRetry({ deadline, timeoutMs }: CallTimeLimit): boolean {
  return remainingMs(deadline) < Math.min(MIN_TIME_FOR_RETRY_MS, timeoutMs / 10);
}

function patienceForLeaderMs(cluster: ClusterConnection, call: LeaderCall, deadline: Deadline): number {
  const restOf = (patienceMs: number): number =>
    Math.max(MIN_PATIENCE_MS + cluster.farthestRoundTripMs, patienceMs - cluster.leaderMissingMs);
  if (call.needsLeader) return restOf(cluster.leaderSearchMs(NEEDS_LEADER_PATIENCE_MS));
  return call.kind === "localRead"
    ? Math.min(restOf(LOCAL_READ_PATIENCE_MS), remainingMs(deadline) / 2)
    : Infinity;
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

/** Resolves when the member answers, the connection breaks, the deadline passes, or another member should get the call. */
function sendOnce(
  cluster: ClusterConnection,
  target: TermLeader,
  call: LeaderCall,
  deadline: Deadline,
): Promise<AttemptOutcome> {
  const client = cluster.clientForMember(target.id);
  if (client === null) return Promise.resolve(ATTEMPT_HAD_NO_EFFECT);
  return new Promise((resolve) => {
    const waiter = cluster.watchAttempt(target, call.kind === "localRead", () =>
      resolve(ATTEMPT_OUTCOME_UNKNOWN),
    );
    call.send(client, remainingMs(deadline), (outcome) => {
      cluster.unwatch(waiter);
      resolve(outcome);
    });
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

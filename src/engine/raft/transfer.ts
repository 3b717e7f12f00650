/**
 * Leadership transfer (dissertation §3.10), the leader's side:
 *
 *   1. The leader accepts no more proposals. It waits until its whole log is committed and held by the successor, so
 *      that no client is left without an answer.
 *   2. It sends TimeoutNow, and repeats it with every heartbeat. The successor campaigns at once (handleTimeoutNow in
 *      election.ts), and its higher term makes this leader step down.
 *   3. If the successor refuses, or an election timeout has passed since step 1, the leader aborts the transfer, and
 *      normally keeps leading (see `abortLeaderTransfer`).
 *
 * Reads continue during a transfer, since each read confirms the leadership. A transfer starts automatically if the
 * leader's disk is full while other members have space (rule P6), if it was removed (rule M4), if it cannot serve
 * requests (rule E13), or if it is shutting down.
 */
import { findMemberById } from "./configuration.ts";
import type { MemberId } from "./entry.ts";
import type { TimeoutNow, TimeoutNowReply } from "./message.ts";
import { isReachable, hasFollowerQuorumWithDiskSpace, leaderSuccessorsBestFirst } from "./reachability.ts";
import type { LeaderRole, LeaderTransfer } from "./role.ts";
import type { RaftState } from "./state.ts";

/** Why a transfer was refused. */
export type LeaderTransferRefusal =
  | "unknownMember"
  | "notVoter"
  /** The target is already the leader. */
  | "self"
  /** The target has not replied for an election timeout. */
  | "unreachable"
  /** A transfer to another server is in progress. */
  | "inProgress"
  /** No server was named, and no reachable voter has free disk space. */
  | "noSuccessor";

/**
 * The result of starting a leadership transfer. After "accepted", either `to` becomes the leader or a "transferFailed"
 * event follows.
 */
export type LeaderTransferStartResult =
  | { readonly kind: "accepted"; readonly to: MemberId }
  | { readonly kind: "notLeader"; readonly leaderId: MemberId | null }
  | { readonly kind: "refused"; readonly why: LeaderTransferRefusal };

/** Starts a leadership transfer to `to`, or to the best successor if that is null. */
export function transferLeadership(state: RaftState, to: MemberId | null): LeaderTransferStartResult {
  const { role: leader } = state;
  if (leader.kind !== "leader") return { kind: "notLeader", leaderId: state.leaderId };
  const successor = to ?? leader.transfer?.to ?? leaderSuccessorsBestFirst(state, leader)[0]?.[0] ?? null;
  if (successor === null) return { kind: "refused", why: "noSuccessor" };
  const why = reasonToRefuseTransfer(state, leader, successor);
  if (why !== null) return { kind: "refused", why };
  leader.transfer ??= {
    to: successor,
    isTargetExplicit: to !== null,
    startTick: state.nowTick,
    lastTimeoutNow: null,
    isTimeoutNowDue: true,
  };
  return { kind: "accepted", to: successor };
}

/**
 * After resigning, a leader does not campaign for this many election timeouts: enough for a failed transfer and four
 * elections. The other servers may split the vote several times. If the former leader campaigned meanwhile, it would
 * win with its longer log.
 */
const RESIGN_COOLDOWN_ELECTION_TIMEOUTS = 5;

/**
 * - "transfer": tries a transfer first, and steps down if that fails.
 * - "abandon": steps down, and makes the best successor campaign although it lacks uncommitted entries. Its new term ends
 *   the entries that are still on their way, each of which would postpone the election.
 */
export type Resignation = "transfer" | "abandon" | "stepDown";

/** Gives up the leadership, and keeps this server from campaigning for a while. */
export function resignLeadership(state: RaftState, how: Resignation): void {
  if (state.role.kind !== "leader") return;
  state.earliestCampaignTick = state.nowTick + RESIGN_COOLDOWN_ELECTION_TIMEOUTS * state.maxElectionTicks;
  const [successor] = how === "abandon" ? leaderSuccessorsBestFirst(state, state.role) : [];
  if (successor !== undefined)
    state.send(successor[0], { kind: "timeoutNow", term: state.currentTerm, leaderId: state.id });
  const isTransferring = how === "transfer" && transferLeadership(state, null).kind === "accepted";
  if (!isTransferring) state.stepDown(state.currentTerm, "gaveWay");
}

function reasonToRefuseTransfer(
  state: RaftState,
  leader: LeaderRole,
  to: MemberId,
): LeaderTransferRefusal | null {
  if (to === state.id) return "self";
  const member = findMemberById(state.configurations.latest, to);
  if (member === null) return "unknownMember";
  if (!member.voter) return "notVoter";
  if (leader.transfer !== null) return leader.transfer.to === to ? null : "inProgress";
  const progress = leader.progress.get(to);
  return progress === undefined || !isReachable(state, progress) ? "unreachable" : null;
}

/** Sends TimeoutNow when the successor is ready for it. Called once per turn. */
export function continueLeaderTransfer(state: RaftState, leader: LeaderRole): void {
  const removed = isOwnRemovalCommitted(state);
  if (removed && leader.transfer === null && transferLeadership(state, null).kind === "refused") {
    state.stepDown(state.currentTerm, "removed");
  }
  if (leader.transfer === null) return;
  const transfer = (leader.transfer = switchTargetIfUnresponsive(state, leader, leader.transfer));
  const { lastIndex } = state.log;
  const isReady =
    state.commitIndex === lastIndex && leader.progress.get(transfer.to)?.matchIndex === lastIndex;
  if (!isReady || !transfer.isTimeoutNowDue) return;
  sendTimeoutNow(state, transfer);
  if (removed) state.stepDown(state.currentTerm, "removed");
}

/**
 * Chooses another target for the transfer if a request to the current target was lost. Waiting for a dead target would
 * block writes until the transfer times out. A target that was named explicitly is never replaced.
 */
function switchTargetIfUnresponsive(
  state: RaftState,
  leader: LeaderRole,
  transfer: LeaderTransfer,
): LeaderTransfer {
  if (transfer.isTargetExplicit || leader.progress.get(transfer.to)?.wasRequestLostSinceLastReply !== true)
    return transfer;
  const live = leaderSuccessorsBestFirst(state, leader).find(
    ([, { wasRequestLostSinceLastReply }]) => !wasRequestLostSinceLastReply,
  );
  return live === undefined
    ? transfer
    : { ...transfer, to: live[0], lastTimeoutNow: null, isTimeoutNowDue: true };
}

/** Returns whether a committed change has removed this server from the cluster. */
function isOwnRemovalCommitted({ configurations, commitIndex, isVoter }: RaftState): boolean {
  return !isVoter && configurations.latestIndex <= commitIndex;
}

function sendTimeoutNow(state: RaftState, transfer: LeaderTransfer): void {
  const { currentTerm: term, id: leaderId } = state;
  const request: TimeoutNow = {
    kind: "timeoutNow",
    term,
    leaderId,
    isRequested: transfer.isTargetExplicit || undefined,
  };
  if (transfer.lastTimeoutNow === null) state.events.push({ kind: "transferStarted", term, to: transfer.to });
  transfer.lastTimeoutNow = request;
  transfer.isTimeoutNowDue = false;
  state.send(transfer.to, request);
}

/** Aborts a transfer that takes too long. Starts a transfer if this leader cannot write to its disk and the other members can. */
export function tickLeaderTransfer(state: RaftState, leader: LeaderRole): void {
  const { transfer } = leader;
  if (transfer === null) {
    if (state.diskFull && hasFollowerQuorumWithDiskSpace(state, leader)) transferLeadership(state, null);
  } else if (state.nowTick - transfer.startTick >= state.maxElectionTicks) {
    abortLeaderTransfer(state, leader, transfer);
  }
}

export function handleTimeoutNowReply(
  state: RaftState,
  from: MemberId,
  request: TimeoutNow,
  reply: TimeoutNowReply,
): void {
  const progress = state.getProgressOrStepDown(from, request.term, reply.term);
  const { role } = state;
  if (progress === null || role.kind !== "leader" || reply.success) return;
  if (role.transfer?.lastTimeoutNow === request) abortLeaderTransfer(state, role, role.transfer);
}

/**
 * Aborts a leadership transfer. The leader normally stays in office. It steps down without a successor if it was
 * removed, if `resignLeadership` was called recently, or if its disk is full while a majority has space.
 */
function abortLeaderTransfer(state: RaftState, leader: LeaderRole, { to }: LeaderTransfer): void {
  leader.transfer = null;
  state.events.push({ kind: "transferFailed", term: state.currentTerm, to });
  if (isOwnRemovalCommitted(state)) state.stepDown(state.currentTerm, "removed");
  else if (state.diskFull && hasFollowerQuorumWithDiskSpace(state, leader)) {
    state.stepDown(state.currentTerm, "diskFull");
  } else if (state.hasRecentlyResigned) state.stepDown(state.currentTerm, "gaveWay");
}

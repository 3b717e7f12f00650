/**
 * Leader election (Raft §5.2, §5.4.1) with pre-votes (dissertation §9.6):
 *
 *   follower --election timeout--> preCandidate --majority would vote--> candidate --majority voted--> leader
 *
 * A pre-candidate asks who would vote for it, without raising its term. So a server that returns from isolation does
 * not depose a working leader with a higher term (rule E7). A candidate asks for votes only after its new term and its vote
 * for itself are durable.
 *
 * Saving a vote can take many election timeouts, so a timeout alone does not end an election (rule E17). A server that
 * is saving its term or vote neither campaigns nor grants a pre-vote, and a candidate that has timed out still counts
 * votes. The next term thus begins only when a majority has finished saving, and its votes have elected nobody.
 */
import type { RpcId } from "./batch.ts";
import { findMemberById } from "./configuration.ts";
import { LONG_ROUND_TRIP_TICKS } from "./distance.ts";
import {
  delayPreVoteToLetRivalWin,
  suspendElectionRetry,
  beginEarlyElection,
  outranksCandidate,
  retrySoonInCaseOfSplitVote,
  preferenceOverRival,
} from "./early-election.ts";
import type { MemberId, Term } from "./entry.ts";
import { becomeLeader } from "./leader.ts";
import type { RequestVote, RequestVoteReply, TimeoutNow } from "./message.ts";
import { hasMajority } from "./quorum.ts";
import type { CandidateRole } from "./role.ts";
import type { RaftState } from "./state.ts";

/** Advances the election timer, and campaigns if it expires. Returns whether the next turn has work. */
export function tickElection(state: RaftState): boolean {
  if (state.nowTick >= (state.earlyElection?.endTick ?? Infinity)) state.earlyElection = null;
  if (isSavingTermOrVote(state)) return false;
  state.electionElapsedTicks += 1;
  if (!state.electionTimedOut) return tickEarlyElection(state);
  rankCandidatesIfFarApart(state);
  campaign(state);
  return true;
}

/**
 * On long links, random timeouts do not keep candidates apart: their pre-votes cross, and they split the vote. So the
 * first timeout of a term, and any that loses a leader, uses the ranking of an early election.
 */
function rankCandidatesIfFarApart(state: RaftState): void {
  if (state.farthestVoterRoundTripTicks < LONG_ROUND_TRIP_TICKS) return;
  if (state.leaderId === null && state.lastTermRankedAfterTimeout === state.currentTerm) return;
  state.lastTermRankedAfterTimeout = state.currentTerm;
  beginEarlyElection(state);
}

/** Returns whether this server takes part in an election that is waiting for this server's disk. */
function isSavingTermOrVote(state: RaftState): boolean {
  return state.leaderId === null && !state.durability.hardStateIsDurable;
}

/**
 * Handles evidence that server `id` has crashed. If that server is the current leader, starts an election at once
 * (early-election.ts).
 */
export function handleLeaderGone(state: RaftState, id: MemberId, term: Term): void {
  if (state.role.kind !== "follower" || state.leaderId !== id || state.currentTerm !== term) return;
  state.events.push({ kind: "leaderGone", term, leaderId: id });
  beginEarlyElection(state);
  campaign(state);
}

/**
 * Starts an election at once when a peer becomes reachable, unless there is a leader. Several servers often do this at
 * the same moment. The ranking in early-election.ts keeps them from splitting the vote.
 */
export function handlePeerReconnected(state: RaftState): void {
  if (state.leaderId !== null || state.role.kind === "candidate" || isSavingTermOrVote(state)) return;
  beginEarlyElection(state);
  campaign(state);
}

/**
 * Retries an early election, which is one that began before the election timeout, for example after the leader crashed.
 * A peer denies the pre-vote until it notices the crash too, so a pre-candidate asks again at every tick. In any other
 * role, the server waits until `preVoteRetryTick`.
 */
function tickEarlyElection(state: RaftState): boolean {
  const { earlyElection, role } = state;
  if (earlyElection === null) return false;
  if (role.kind === "preCandidate") {
    delayPreVoteToLetRivalWin(state);
    requestVotes(state, state.currentTerm + 1, true);
    return true;
  }
  if (state.nowTick < earlyElection.preVoteRetryTick) return false;
  campaign(state);
  return true;
}

function campaign(state: RaftState): void {
  if (state.hasRecentlyResigned) return forgetLeader(state);
  // Do not campaign with a full disk, because a candidate must persist its term and vote.
  if (state.abstains || state.diskFull || !mayCampaign(state)) forgetLeader(state);
  else becomePreCandidate(state);
}

/**
 * Returns whether this server may campaign. Voters may, and so may a server whose removal is not committed
 * yet. Example: leader 0 of {0,1} appends its own removal and crashes before server 1 has the entry. Server 0 has the
 * longer log, so only it can be elected, with the vote of server 1 (dissertation §4.2.2, figure 4.6).
 */
function mayCampaign({ id, isVoter, configurations, commitIndex }: RaftState): boolean {
  const { latestIndex } = configurations;
  if (isVoter || latestIndex <= commitIndex) return isVoter;
  return findMemberById(configurations.at(latestIndex - 1), id)?.voter === true;
}

/** Called when this server may not campaign. It becomes a follower without a leader, until another server is elected. */
function forgetLeader(state: RaftState): void {
  state.earlyElection = null;
  state.role = { kind: "follower", leaderId: null };
  state.resetElectionTimer();
}

function becomePreCandidate(state: RaftState): void {
  const grantedBy = new Set([state.id]);
  state.role = { kind: "preCandidate", grantedBy, candidacy: openCandidacy(state) };
  state.resetElectionTimer();
  state.events.push({ kind: "becamePreCandidate", term: state.currentTerm });
  if (hasMajority(state.configurations.voters, grantedBy)) becomeCandidate(state);
  else requestVotes(state, state.currentTerm + 1, true);
}

/** Returns this server's candidacy in the current term, if votes can still make it win. */
function openCandidacy({ role }: RaftState): CandidateRole | null {
  if (role.kind === "preCandidate") return role.candidacy;
  return role.kind === "candidate" ? role : null;
}

function becomeCandidate(state: RaftState): void {
  state.enterTerm(state.currentTerm + 1);
  state.vote(state.id);
  state.role = { kind: "candidate", hasRequestedVotes: false, grantedBy: new Set() };
  state.resetElectionTimer();
  suspendElectionRetry(state);
  state.events.push({ kind: "becameCandidate", term: state.currentTerm });
}

/** Requests votes once a candidate's term and vote are durable. Called whenever something has become durable. */
export function requestVotesIfOwnVoteIsDurable(state: RaftState): void {
  const { role } = state;
  if (role.kind !== "candidate" || role.hasRequestedVotes || !state.durability.hardStateIsDurable) return;
  role.hasRequestedVotes = true;
  state.resetElectionTimer();
  role.grantedBy.add(state.id);
  if (hasMajority(state.configurations.voters, role.grantedBy)) becomeLeader(state);
  else requestVotes(state, state.currentTerm, false);
}

function requestVotes(state: RaftState, term: Term, preVote: boolean): void {
  const request = voteRequest(state, term, preVote);
  for (const voter of state.configurations.voters) if (voter !== state.id) state.send(voter, request);
}

function voteRequest({ id, log, options, ranking }: RaftState, term: Term, preVote: boolean): RequestVote {
  const { lastIndex: lastLogIndex, lastTerm: lastLogTerm } = log;
  const { electionTimeoutMs } = options;
  return {
    kind: "requestVote",
    term,
    candidateId: id,
    lastLogIndex,
    lastLogTerm,
    preVote,
    electionTimeoutMs,
    ranks: ranking.length === 0 ? undefined : ranking,
  };
}

export function handleRequestVote(state: RaftState, rpc: RpcId, request: RequestVote): void {
  if (request.preVote) {
    if (preferenceOverRival(state, request) > 0 && outranksCandidate(state, request))
      campaignAheadOfRival(state, request);
    // A pre-vote promises nothing, so its reply need not wait for the disk.
    const reply = preVoteReply(state, request);
    state.outgoingReplies.push({ rpcId: rpc, reply });
    if (state.earlyElection !== null) yieldToRivalOrRetryPreVote(state, request, reply.voteGranted);
    return;
  }
  if (request.term > state.currentTerm) state.stepDown(request.term, "higherTerm");
  const voteGranted = mayVoteFor(state, request);
  if (voteGranted) {
    state.vote(request.candidateId);
    state.earlyElection = null;
    state.resetElectionTimer();
  }
  state.replyWhenDurable(rpc, { kind: "requestVoteReply", term: state.currentTerm, voteGranted });
}

/**
 * Campaigns at once when a rival with a longer election timeout or a worse rank asks for a pre-vote, because this
 * server is the preferred leader. This happens only once per term, so that the rival can still win if it is the only
 * server that can reach a majority.
 */
function campaignAheadOfRival(state: RaftState, rival: RequestVote): void {
  if (hasLiveLeader(state) || isSavingTermOrVote(state)) return;
  // A request that is outdated or comes from a removed server is no reason to campaign. A needless campaign could
  // interrupt an election in progress.
  if (rival.term <= state.currentTerm || !state.configurations.voters.includes(rival.candidateId)) return;
  if (state.earlyElection !== null || state.lastTermCampaignedAheadOfRival === state.currentTerm) return;
  state.lastTermCampaignedAheadOfRival = state.currentTerm;
  beginEarlyElection(state);
  if (state.role.kind === "candidate") suspendElectionRetry(state);
  else campaign(state);
}

/**
 * Follows up on a rival's pre-vote request during an early election (early-election.ts). If this server granted the
 * request, it stops campaigning. If it denied the request and outranks the rival, it asks for the rival's pre-vote
 * again.
 */
function yieldToRivalOrRetryPreVote(state: RaftState, rival: RequestVote, isGranted: boolean): void {
  const isCampaigning = state.role.kind === "preCandidate";
  if (isGranted) {
    delayPreVoteToLetRivalWin(state);
    if (isCampaigning) state.role = { kind: "follower", leaderId: null };
  } else if (
    isCampaigning &&
    outranksCandidate(state, rival) &&
    state.configurations.voters.includes(rival.candidateId)
  ) {
    // The rival may have denied this server's last request because it still believed in the leader. Its own campaign
    // shows that it no longer does, so ask again.
    state.send(rival.candidateId, voteRequest(state, state.currentTerm + 1, true));
  }
}

/** A granted pre-vote carries the requested term. A denied one carries this server's term, which may be higher. */
function preVoteReply(state: RaftState, request: RequestVote): RequestVoteReply {
  const voteGranted =
    !state.mustDenyVoteAfterDataLoss({ index: request.lastLogIndex, term: request.lastLogTerm }) &&
    !state.diskFull &&
    !hasLiveLeader(state) &&
    !isSavingTermOrVote(state) &&
    !(state.earlyElection !== null && outranksCandidate(state, request)) &&
    (request.term > state.currentTerm
      ? state.log.isCandidateLogUpToDate(request.lastLogIndex, request.lastLogTerm)
      : mayVoteFor(state, request));
  const term = voteGranted ? request.term : state.currentTerm;
  return { kind: "requestVoteReply", term, voteGranted };
}

/** Raft figure 2, "RequestVote RPC", receiver implementation. */
function mayVoteFor(state: RaftState, request: RequestVote): boolean {
  if (state.mustDenyVoteAfterDataLoss({ index: request.lastLogIndex, term: request.lastLogTerm }))
    return false;
  if (request.term !== state.currentTerm) return false;
  if (state.votedFor !== null && state.votedFor !== request.candidateId) return false;
  return state.log.isCandidateLogUpToDate(request.lastLogIndex, request.lastLogTerm);
}

/** Returns whether this server leads, or has received a request from the leader within the minimum election timeout. */
function hasLiveLeader(state: RaftState): boolean {
  if (state.role.kind === "leader") return true;
  return state.leaderId !== null && state.electionElapsedTicks < state.minElectionTicks;
}

export function handleRequestVoteReply(
  state: RaftState,
  from: MemberId,
  request: RequestVote,
  reply: RequestVoteReply,
): void {
  const { role } = state;
  if (reply.voteGranted && reply.term === request.term) {
    if (request.preVote && role.kind === "preCandidate" && request.term === state.currentTerm + 1) {
      role.grantedBy.add(from);
      if (hasMajority(state.configurations.voters, role.grantedBy)) becomeCandidate(state);
    } else if (!request.preVote && request.term === state.currentTerm) {
      countVote(state, from);
    }
  } else if (reply.term > state.currentTerm) {
    state.stepDown(reply.term, "higherTerm");
  } else if (role.kind === "candidate" && !request.preVote && request.term === state.currentTerm) {
    retrySoonInCaseOfSplitVote(state);
  }
}

function countVote(state: RaftState, voter: MemberId): void {
  const candidacy = openCandidacy(state);
  if (candidacy === null) return;
  candidacy.grantedBy.add(voter);
  if (!hasMajority(state.configurations.voters, candidacy.grantedBy)) return;
  state.role = candidacy;
  becomeLeader(state);
}

/**
 * Campaigns at once, because the leader transfers leadership to this server. There is no pre-vote: the others
 * would deny it while they still have a leader.
 */
export function handleTimeoutNow(state: RaftState, rpc: RpcId, request: TimeoutNow): void {
  const { term, leaderId } = request;
  if (term > state.currentTerm) state.stepDown(term, "higherTerm");
  const isFromLeader =
    term === state.currentTerm && state.role.kind === "follower" && state.leaderId === leaderId;
  const success = isFromLeader && !state.diskFull && !state.abstains && mayCampaign(state);
  state.replyWhenDurable(rpc, { kind: "timeoutNowReply", term: state.currentTerm, success });
  if (success) becomeCandidate(state);
}

/**
 * An early election starts without waiting for the election timeout. It happens when the leader's process appears to
 * have crashed (rule E12), or when members without a leader reconnect to each other (rule E15). Members that
 * are far apart use the same ranking after a timeout (rule E18).
 *
 * All followers notice a crash at the same moment, so they would split the vote. To prevent that, servers are ranked by
 * the most up-to-date log, then the shortest election timeout, then the last leader's ranking, then the lowest id. A server grants a pre-vote only to a
 * higher-ranked rival, and then withdraws. For example, if servers 1 and 2 have equal logs and timeouts, server 2
 * withdraws. The ranking applies for only one election timeout, because the highest-ranked server may be unable to
 * reach a majority.
 *
 * A server may be wrong about the crash, so each server must detect it for itself. Servers that still hear from the
 * leader deny all pre-votes.
 */
import { maxElectionTicks } from "./distance.ts";
import type { RequestVote } from "./message.ts";
import { compareRanks, isSameRanking, NO_RANKING } from "./ranking.ts";
import type { RaftState } from "./state.ts";

export function beginEarlyElection(state: RaftState): void {
  state.earlyElection = {
    endTick: state.nowTick + maxElectionTicks(state.options, state.farthestVoterRoundTripTicks),
    preVoteRetryTick: 0,
  };
  delayPreVoteToLetRivalWin(state);
}

/**
 * Delays this server's next pre-vote in an early election, so that a rival candidate has time to persist its term and
 * request votes.
 */
export function delayPreVoteToLetRivalWin(state: RaftState): void {
  if (state.earlyElection === null) return;
  const stepTicks = state.options.heartbeatTicks + Math.floor(state.farthestVoterRoundTripTicks);
  state.earlyElection.preVoteRetryTick = state.nowTick + 2 * stepTicks;
}

/**
 * Suspends the retries of an early election while this candidate waits for votes. If slow disks are delaying the votes,
 * a new election would not help.
 */
export function suspendElectionRetry(state: RaftState): void {
  if (state.earlyElection !== null) state.earlyElection.preVoteRetryTick = Infinity;
}

/** Lets a candidate that was denied a vote try again soon, because the votes may be split. */
export function retrySoonInCaseOfSplitVote({ earlyElection, nowTick, options }: RaftState): void {
  if (earlyElection === null) return;
  earlyElection.preVoteRetryTick = Math.min(earlyElection.preVoteRetryTick, nowTick + options.heartbeatTicks);
}

/**
 * Returns whether this server ranks above a rival candidate. The more up-to-date log wins. Ties go to the shorter
 * election timeout, then to the better rank, and then to the lower id.
 */
export function outranksCandidate(state: RaftState, rival: RequestVote): boolean {
  const { id, log } = state;
  const order =
    log.lastTerm - rival.lastLogTerm ||
    log.lastIndex - rival.lastLogIndex ||
    preferenceOverRival(state, rival);
  return order === 0 ? id < rival.candidateId : order > 0;
}

/**
 * Returns a positive number if this server is preferred as the leader, apart from logs and ids. The ranking counts only if
 * both have the same, because otherwise each might take itself for the better one.
 */
export function preferenceOverRival(state: RaftState, rival: RequestVote): number {
  const isShared = isSameRanking(state.ranking, rival.ranks ?? NO_RANKING);
  const byRank = isShared ? compareRanks(state.ranking, rival.candidateId, state.id) : 0;
  return rivalTimeoutMinusOwnMs(state, rival) || byRank;
}

/** Returns by how much this server's election timeout is shorter than the rival's, or 0 if either is unknown. */
function rivalTimeoutMinusOwnMs({ options }: RaftState, rival: RequestVote): number {
  if (options.electionTimeoutMs === undefined || rival.electionTimeoutMs === undefined) return 0;
  return rival.electionTimeoutMs - options.electionTimeoutMs;
}

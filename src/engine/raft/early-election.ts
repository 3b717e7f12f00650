/**
 * The rules of an election that begins before the election timeout, because the leader's process is evidently gone (rule E12), or because
 * members without a leader have found each other (rule E15).
 *
 * All followers learn of a crash at the same moment, so random timeouts cannot keep them apart. An order does: a server
 * grants a pre-vote only to a rival that precedes it, and then gives up its own attempt. The first server of the order
 * wins within a few round trips. For example, if servers 1 and 2 have equal logs and timeouts, 2 grants 1's pre-vote and withdraws.
 *
 * The evidence may be false, so it counts only at the server that has it. The other servers deny pre-votes while they
 * hear from the leader. These rules end after one election timeout, because the first server of the order may be
 * unable to reach a majority.
 */
import type { RequestVote } from "./message.ts";
import type { RaftState } from "./state.ts";

export function beginEarlyElection(state: RaftState): void {
  state.earlyElection = { endTick: state.nowTick + state.options.electionTimeoutMaxTicks, retryTick: 0 };
  awaitRival(state);
}

/**
 * Delays this server's next pre-vote in an early election, so that a rival candidate has time to persist its term and
 * request votes.
 */
export function awaitRival(state: RaftState): void {
  if (state.earlyElection === null) return;
  state.earlyElection.retryTick = state.nowTick + 2 * state.options.heartbeatTicks;
}

/** Lets a candidate wait for its votes. The disks of the voters may be slow, and a new attempt would not be quicker. */
export function awaitVotes(state: RaftState): void {
  if (state.earlyElection !== null) state.earlyElection.retryTick = Infinity;
}

/** Lets a candidate that was denied a vote try again soon, because the votes may be split. */
export function suspectSplitVote({ earlyElection, nowTick, options }: RaftState): void {
  if (earlyElection === null) return;
  earlyElection.retryTick = Math.min(earlyElection.retryTick, nowTick + options.heartbeatTicks);
}

/** Returns whether this server comes before the rival: by a more complete log, a shorter election timeout, or else a lower id. */
export function precedes(state: RaftState, rival: RequestVote): boolean {
  const { id, log } = state;
  const order =
    log.lastTerm - rival.lastLogTerm || log.lastIndex - rival.lastLogIndex || timeoutLeadMs(state, rival);
  return order === 0 ? id < rival.candidateId : order > 0;
}

/** Returns by how much this server's election timeout is shorter than the rival's, or 0 if either is unknown. */
export function timeoutLeadMs({ options }: RaftState, rival: RequestVote): number {
  if (options.electionTimeoutMs === undefined || rival.electionTimeoutMs === undefined) return 0;
  return rival.electionTimeoutMs - options.electionTimeoutMs;
}

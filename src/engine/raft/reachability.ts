/** Tells a leader which followers are reachable and caught up, and whether they form a majority. */
import { maxElectionTicks } from "./distance.ts";
import type { LogIndex, MemberId } from "./entry.ts";
import type { Progress } from "./progress.ts";
import { hasMajority, majority } from "./quorum.ts";
import { compareRanks } from "./ranking.ts";
import type { LeaderRole } from "./role.ts";
import type { RaftState } from "./state.ts";

type ReachableFollower = readonly [id: MemberId, progress: Progress];

/** Returns whether the follower has replied within an election timeout. */
export function isReachable(state: RaftState, progress: Progress): boolean {
  return progress.lastContactTick > state.nowTick - maxElectionTicks(state.options, progress.roundTripTicks);
}

function reachableFollowers(state: RaftState, leader: LeaderRole): readonly ReachableFollower[] {
  return [...leader.progress].filter(([, progress]) => isReachable(state, progress));
}

/** Returns whether the leader and the reachable followers include a majority of `voters`. */
export function isMajorityReachable(
  state: RaftState,
  leader: LeaderRole,
  voters: readonly MemberId[] = state.configurations.voters,
): boolean {
  const reachable = voters.filter((id) => {
    const progress = leader.progress.get(id);
    return id === state.id || (progress !== undefined && isReachable(state, progress));
  });
  return reachable.length >= majority(voters.length);
}

/**
 * Returns the lowest match index among the reachable followers. For a follower that is receiving a snapshot, the
 * snapshot's index is used instead. A follower is ignored if the leader has compacted the next entry that it needs.
 * Returns Infinity if no follower remains.
 */
export function minReachableMatchIndex(state: RaftState, leader: LeaderRole): LogIndex {
  const promised = reachableFollowers(state, leader).map(
    ([, { matchOrSnapshotIndex }]) => matchOrSnapshotIndex,
  );
  return Math.min(...promised.filter((index) => index >= state.log.base.index));
}

/**
 * Returns whether a majority of `voters` is reachable and has both the leader's no-op and the latest configuration
 * entry.
 *
 * If this leader crashes, a new one can be elected only if a majority is able to vote. A server that has joined or lost
 * its disk does not vote until it has caught up (`HardState.abstainsUntil`). The leader takes the two entries as the
 * sign that a server has caught up.
 */
export function isMajorityCaughtUp(
  state: RaftState,
  leader: LeaderRole,
  voters: readonly MemberId[],
): boolean {
  const index = Math.max(leader.noopIndex, state.configurations.latestIndex);
  const holders = reachableFollowers(state, leader).filter(([, { matchIndex }]) => matchIndex >= index);
  return hasMajority(voters, new Set([state.id, ...holders.map(([id]) => id)]));
}

/** Returns the reachable voters, fastest first: by the latest heartbeat round that they acknowledged, then by order of reply. */
export function reachableVotersFastestFirst(
  state: RaftState,
  leader: LeaderRole,
): readonly ReachableFollower[] {
  const { voters } = state.configurations;
  return reachableFollowers(state, leader)
    .filter(([id]) => voters.includes(id))
    .toSorted(
      ([, a], [, b]) =>
        b.ackedHeartbeatRound - a.ackedHeartbeatRound || a.rankByHeartbeatAckTime - b.rankByHeartbeatAckTime,
    );
}

/**
 * Returns the possible targets of a leadership transfer, best first: the reachable voters that have free disk space.
 *
 * Voters that are caught up come first, ordered by shortest election timeout, then by rank, and then by longest log. Logs are seldom
 * equal under load, so a voter within one batch of the longest log counts as caught up.
 */
export function leaderSuccessorsBestFirst(
  state: RaftState,
  leader: LeaderRole,
): readonly ReachableFollower[] {
  const { voters } = state.configurations;
  const { maxBatchEntries, electionTimeoutMs: ownTimeoutMs = 0 } = state.options;
  const able = reachableFollowers(state, leader).filter(
    ([id, { hasDiskSpace }]) => hasDiskSpace && voters.includes(id),
  );
  const bestIndex = Math.max(...able.map(([, { matchIndex }]) => matchIndex));
  const rank = ({ matchIndex, electionTimeoutMs = ownTimeoutMs }: Progress): number =>
    bestIndex - matchIndex > maxBatchEntries ? Number.MAX_SAFE_INTEGER : electionTimeoutMs;
  return able.toSorted(
    ([a, left], [b, right]) =>
      rank(left) - rank(right) ||
      compareRanks(state.ranking, a, b) ||
      right.matchIndex - left.matchIndex ||
      a - b,
  );
}

/**
 * Returns whether enough followers have disk space to form a majority without this leader. A follower counts only if it
 * has stored the leader's whole log. The members' disks often fill up together, so a lagging follower might run out of
 * space while it catches up.
 */
export function hasFollowerQuorumWithDiskSpace(state: RaftState, leader: LeaderRole): boolean {
  const able = leaderSuccessorsBestFirst(state, leader).filter(
    ([, { matchIndex }]) => matchIndex === state.log.lastIndex,
  );
  return hasMajority(state.configurations.voters, new Set(able.map(([id]) => id)));
}

import type { LogIndex, MemberId, Term } from "./entry.ts";
import { type SnapshotPosition, isLessUpToDate } from "./snapshot-position.ts";

/**
 * Raft's persistent state (figure 2) except for the log. It is durable before any message that depends on it leaves.
 */
export interface HardState {
  /** The latest term that this server has seen. It only grows. */
  readonly currentTerm: Term;
  /** The server that got this server's vote in `currentTerm`, or null. It never changes within a term. */
  readonly votedFor: MemberId | null;
  /**
   * Set for a server that starts with an empty disk under an id that was in use before. The earlier server may have
   * helped to commit entries that this one lacks, so this one neither votes nor campaigns until the end of
   * its durable log has at least this index and this term. null: it takes part in elections.
   */
  readonly abstainsUntil: SnapshotPosition | null;
  /**
   * Set if the server has kept its votes, but lost the tail of a log that ended at `abstainsUntil`. It does not
   * campaign, and votes only for candidates that are at least as up to date as that log.
   */
  readonly hasLostEnd?: true;
}

/** The state of a server in a new cluster. */
export const INITIAL_HARD_STATE: HardState = { currentTerm: 0, votedFor: null, abstainsUntil: null };

/**
 * Returns the state of a new server `id` that waits to be added to a cluster. The leader of `term` had committed its
 * log up to `index`.
 */
export function hardStateOfJoiner(term: Term, id: MemberId, index: LogIndex): HardState {
  return { currentTerm: term, votedFor: id, abstainsUntil: { index, term: 1 } };
}

/**
 * Returns the state of server `id` after its disk was replaced. `highestTerm` is the highest term of all other servers:
 * an entry of a later term comes from a leader that was elected without this server's vote, and so has everything that
 * was committed. While all are in term 0, nothing is committed yet, and the server need not abstain.
 */
export function hardStateAfterDiskLoss(highestTerm: Term, id: MemberId): HardState {
  const currentTerm = highestTerm + 1;
  return {
    currentTerm,
    votedFor: id,
    abstainsUntil: highestTerm === 0 ? null : { index: 1, term: currentTerm },
  };
}

/** Returns the hard state of a member that rejoins with a new data directory. `entry` is the committed entry that admitted it. */
export function hardStateOfIncarnation(entry: SnapshotPosition, id: MemberId): HardState {
  return { currentTerm: entry.term, votedFor: id, abstainsUntil: entry };
}

/** Returns the state of a server that has lost the end of its log. `end` is its last acknowledged entry. */
export function hardStateAfterLostLogTail(before: HardState, end: SnapshotPosition): HardState {
  return isCaughtUpToVote(before, end) ? { ...before, abstainsUntil: end, hasLostEnd: true } : before;
}

/**
 * Returns a hard state that keeps server `id` from voting again in any term up to `term`, because it may have lost
 * those votes.
 */
export function hardStateAfterLostVotes(before: HardState, term: Term, id: MemberId): HardState {
  if (term > before.currentTerm) return { ...before, currentTerm: term, votedFor: id };
  return { ...before, votedFor: before.votedFor ?? id };
}

/** Returns whether a new or recovering server has caught up enough to vote and campaign, if its log ends at `end`. */
export function isCaughtUpToVote(
  { abstainsUntil, hasLostEnd }: Pick<HardState, "abstainsUntil" | "hasLostEnd">,
  end: SnapshotPosition,
): boolean {
  if (abstainsUntil === null) return true;
  if (hasLostEnd === true) return !isLessUpToDate(end, abstainsUntil);
  return end.index >= abstainsUntil.index && end.term >= abstainsUntil.term;
}

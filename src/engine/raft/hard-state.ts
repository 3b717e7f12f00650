import type { LogIndex, MemberId, Term } from "./entry.ts";
import { type LogPosition, isLessUpToDate } from "./snapshot-position.ts";

/**
 * Raft's persistent state (figure 2), except for the log. The server syncs a change before it sends any message that
 * depends on the change.
 */
export interface HardState {
  /** The latest term that this server has seen. It only grows. */
  readonly currentTerm: Term;
  /** The server that got this server's vote in `currentTerm`, or null. Once cast, the vote is fixed for the term. */
  readonly votedFor: MemberId | null;
  /**
   * The server neither votes nor campaigns until its last durable entry has at least this index and this term. Null if
   * there is no such restriction.
   *
   * It is set when a server restarts with an empty disk. The server may have helped to commit entries that it no longer
   * has, so its vote could elect a leader that lacks them.
   */
  readonly abstainsUntil: LogPosition | null;
  /**
   * Set if the server has lost the tail of its log, but not its votes. `abstainsUntil` is then the position at which
   * the log used to end. The server does not campaign, but may vote for a candidate whose log is not behind that
   * position.
   */
  readonly hasLostEnd?: true;
}

/** The state of a server in a new cluster. */
export const INITIAL_HARD_STATE: HardState = { currentTerm: 0, votedFor: null, abstainsUntil: null };

/**
 * Returns the hard state of a new server that is about to join a cluster. `term` and `index` are the leader's current
 * term and commit index. The server abstains until its log reaches `index`.
 */
export function hardStateOfJoiner(term: Term, id: MemberId, index: LogIndex): HardState {
  return { currentTerm: term, votedFor: id, abstainsUntil: { index, term: 1 } };
}

/**
 * Returns the hard state of a server whose disk was replaced. `highestTerm` is the highest term among all other
 * servers.
 *
 * The server abstains until it stores an entry from a later term. The leader of that term was elected without this
 * server's vote, so its log contains every committed entry. If `highestTerm` is 0, nothing has been committed, and the
 * server need not abstain.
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
export function hardStateAfterRejoin(entry: LogPosition, id: MemberId): HardState {
  return { currentTerm: entry.term, votedFor: id, abstainsUntil: entry };
}

/** Returns the hard state of a server that has lost the tail of its log. `end` is the last entry that it had acknowledged. */
export function hardStateAfterLostLogTail(before: HardState, end: LogPosition): HardState {
  return mayStopAbstaining(before, end) ? { ...before, abstainsUntil: end, hasLostEnd: true } : before;
}

/**
 * Returns the hard state for server `id` when it may have forgotten its votes in terms up to `term`. The new state
 * keeps it from voting a second time in those terms.
 */
export function hardStateAfterForgottenVotes(before: HardState, term: Term, id: MemberId): HardState {
  if (term > before.currentTerm) return { ...before, currentTerm: term, votedFor: id };
  return { ...before, votedFor: before.votedFor ?? id };
}

/** Returns whether a new or recovering server has caught up enough to vote and campaign, if its log ends at `end`. */
export function mayStopAbstaining(
  { abstainsUntil, hasLostEnd }: Pick<HardState, "abstainsUntil" | "hasLostEnd">,
  end: LogPosition,
): boolean {
  if (abstainsUntil === null) return true;
  if (hasLostEnd === true) return !isLessUpToDate(end, abstainsUntil);
  return end.index >= abstainsUntil.index && end.term >= abstainsUntil.term;
}

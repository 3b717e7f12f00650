/** Ranks the surviving members of a cluster that has lost its majority, to choose the one to continue from. */

export interface LogEnd {
  readonly index: number;
  /** The last entry's term; undefined if the member does not report it. */
  readonly term: number | undefined;
}

export interface SurvivorRankCriteria {
  /** The last readable entry of the member's log. Entries that were lost to damage do not count. */
  readonly last: LogEnd;
  readonly damagedValues: number;
  /** False if the member has lost the end of its log, has other damage, or has not caught up after a rejoin. */
  readonly mayVote: boolean;
}

/**
 * Returns whether log `a` is less up to date than log `b` (Raft §5.4.1). If either term is unknown, only the indexes
 * are compared.
 */
export function isLogLessUpToDate(a: LogEnd, b: LogEnd): boolean {
  if (a.term === undefined || b.term === undefined || a.term === b.term) return a.index < b.index;
  return a.term < b.term;
}

/**
 * Sorts the members of one cluster so that the most up-to-date log comes first. Ties go to the member with fewer
 * damaged values, and then to one that may vote. The sort is stable.
 */
export function rankSurvivors<T extends SurvivorRankCriteria>(members: readonly T[]): readonly T[] {
  const hasTerms = members.every(({ last }) => last.term !== undefined);
  const endOf = ({ last }: T): LogEnd => (hasTerms ? last : { index: last.index, term: undefined });
  return members.toSorted((a, b) => {
    if (isLogLessUpToDate(endOf(a), endOf(b))) return 1;
    if (isLogLessUpToDate(endOf(b), endOf(a))) return -1;
    return a.damagedValues - b.damagedValues || Number(b.mayVote) - Number(a.mayVote);
  });
}

/** Converts a running member's status to the input of `rankSurvivors`. */
export function rankCriteriaFromStatus(status: {
  readonly lastLogIndex: number;
  readonly lastLogTerm?: number | undefined;
  readonly damagedValues?: number | undefined;
  readonly abstains: boolean;
}): SurvivorRankCriteria {
  return {
    last: { index: status.lastLogIndex, term: status.lastLogTerm },
    damagedValues: status.damagedValues ?? 0,
    mayVote: !status.abstains,
  };
}

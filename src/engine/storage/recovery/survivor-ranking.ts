/** Chooses the member with which a cluster goes on after it has lost its majority. */
import type { ServerStatus } from "../../../net/wire/wire.ts";

/** A status is one. */
export type Candidate = Pick<ServerStatus, "id" | "lastLogIndex" | "lastLogTerm" | "damagedValues">;

/**
 * Returns the member with the most complete log (Raft §5.4.1); null if none has an entry. All must belong to one cluster. Learners and
 * members that abstain count, too. Among equal logs, fewer damaged values decide, and then the lowest id.
 *
 * Releases before 0.5 do not report the term of their last entry. With such a member, the lengths of the logs decide.
 */
export function bestSurvivor<T extends Candidate>(members: readonly T[]): T | null {
  const candidates = members.filter(({ lastLogIndex }) => lastLogIndex > 0);
  const hasTerms = candidates.every(({ lastLogTerm }) => lastLogTerm !== undefined);
  const termOf = ({ lastLogTerm = 0 }: T): number => (hasTerms ? lastLogTerm : 0);
  const [best = null] = candidates.toSorted(
    (a, b) =>
      termOf(b) - termOf(a) ||
      b.lastLogIndex - a.lastLogIndex ||
      (a.damagedValues ?? 0) - (b.damagedValues ?? 0) ||
      a.id - b.id,
  );
  return best;
}

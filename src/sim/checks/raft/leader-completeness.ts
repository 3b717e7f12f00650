/** Leader Completeness (Raft §5.4): a leader has every entry that was committed in earlier terms. */
import type { RaftStatus } from "../../../engine/raft/status.ts";
import type { CommittedLog } from "./committed-log.ts";
import type { ObservedNode } from "./raft-invariants.ts";
import { check } from "../violation.ts";

export class LeaderCompletenessChecker {
  readonly #committedLog: CommittedLog;

  constructor(committed: CommittedLog) {
    this.#committedLog = committed;
  }

  /**
   * Checks that a new leader has every entry committed in earlier terms. It may lack entries committed in later terms.
   * For example, a candidate is paused before it counts its votes for term 5, and the leader of term 6 commits entries
   * meanwhile.
   */
  onBecameLeader({ id, currentTerm, firstLogIndex }: RaftStatus, node: ObservedNode): void {
    for (const { index, term } of this.#committedLog.entriesCommittedBeforeTerm(currentTerm)) {
      check("Leader Completeness", index < firstLogIndex || node.termAt(index) === term, () => {
        return `server ${id} leads term ${currentTerm} without entry ${index} of term ${term}, which was committed`;
      });
    }
  }

  /** Checks that a leader commits by counting replicas only for entries of its own term (Raft §5.4.2, rule R1). */
  checkLeaderCommitsOnlyOwnTerm(before: RaftStatus, after: RaftStatus, node: ObservedNode): void {
    const { id, role, currentTerm, commitIndex } = after;
    const leads = role === "leader" && before.role === "leader" && before.currentTerm === currentTerm;
    if (!leads || commitIndex === before.commitIndex) return;
    const term = node.termAt(commitIndex);
    check("Leader Completeness", term === currentTerm, () => {
      return `server ${id} leads term ${currentTerm} and committed up to entry ${commitIndex} of term ${term}`;
    });
  }
}

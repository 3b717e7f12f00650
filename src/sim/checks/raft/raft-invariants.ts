/**
 * The Raft invariants of a single server's state and state transitions. The simulator and the tests of the consensus
 * core call these functions after every event. Each function returns one message per violation.
 */
import type { Entry, LogIndex, Term } from "../../../engine/raft/entry.ts";
import type { RaftStatus } from "../../../engine/raft/status.ts";

/** What the checks read from a running server. `Node` implements it. */
export interface ObservedNode {
  status(): RaftStatus;
  /** Returns the entry at `index`, which must be between `firstLogIndex` and `lastLogIndex`. */
  entryAt(index: LogIndex): Entry;
  /** Returns the term of the entry at `index`, or null if the index is outside the log. */
  termAt(index: LogIndex): Term | null;
}

export function stateViolations(
  status: RaftStatus,
  termAt: (index: LogIndex) => Term | null,
): readonly string[] {
  const { role, currentTerm, votedFor, commitIndex, firstLogIndex, lastLogIndex, durableIndex } = status;
  const { noopIndex, snapshotIndex, configuration, configurationIndex, abstains } = status;
  const lastTerm = termAt(lastLogIndex);
  if (lastTerm === null) return [`the term of the last entry, ${lastLogIndex}, is unknown`];
  const violations: string[] = [];
  if (firstLogIndex > snapshotIndex + 1)
    violations.push(`gap between the snapshot at ${snapshotIndex} and the log from ${firstLogIndex}`);
  if (snapshotIndex > commitIndex)
    violations.push(`the snapshot at ${snapshotIndex} is after commitIndex ${commitIndex}`);
  if (snapshotIndex > lastLogIndex)
    violations.push(`the log ends at ${lastLogIndex}, before the snapshot at ${snapshotIndex}`);
  if (commitIndex > lastLogIndex)
    violations.push(`commitIndex ${commitIndex} is after the end of the log, ${lastLogIndex}`);
  if (durableIndex > lastLogIndex)
    violations.push(`durableIndex ${durableIndex} is after the end of the log, ${lastLogIndex}`);
  if (lastTerm > currentTerm)
    violations.push(`the last entry has term ${lastTerm}, above currentTerm ${currentTerm}`);
  if ((role === "leader" || role === "candidate") && votedFor !== status.id)
    violations.push(`the ${role} did not vote for itself`);
  if (role === "leader" && lastTerm !== currentTerm) violations.push("the leader has no entry of its term");
  if (noopIndex !== null && noopIndex > lastLogIndex) violations.push("the leader lost its no-op");
  if (configurationIndex > lastLogIndex && !abstains)
    violations.push(`the configuration at ${configurationIndex} is after the end of the log`);
  if (role !== "follower" && configuration.length === 0) violations.push(`a ${role} without a cluster`);
  return violations;
}

/** Returns the invariants that a status change violates. The server must not have restarted between `before` and `after`. */
export function stateTransitionViolations(before: RaftStatus, after: RaftStatus): readonly string[] {
  const sameTerm = before.currentTerm === after.currentTerm;
  const violations: string[] = [];
  const mustNotFall = (name: string, from: number, to: number): void => {
    if (to < from) violations.push(`${name} fell from ${from} to ${to}`);
  };
  mustNotFall("currentTerm", before.currentTerm, after.currentTerm);
  mustNotFall("commitIndex", before.commitIndex, after.commitIndex);
  mustNotFall("snapshotIndex", before.snapshotIndex, after.snapshotIndex);
  mustNotFall("firstLogIndex", before.firstLogIndex, after.firstLogIndex);
  if (sameTerm && before.votedFor !== null && before.votedFor !== after.votedFor)
    violations.push(`vote in term ${after.currentTerm} changed from ${before.votedFor} to ${after.votedFor}`);
  if (after.lastLogIndex < before.commitIndex)
    violations.push(`committed entries up to ${before.commitIndex} were truncated to ${after.lastLogIndex}`);
  // A candidate that has timed out is a pre-candidate, and can still win its term (rule E17).
  const wasCandidate =
    before.role === "candidate" || (before.role === "preCandidate" && before.votedFor === before.id);
  if (sameTerm && after.role === "leader" && before.role !== "leader" && !wasCandidate)
    violations.push(`a ${before.role} became leader without an election`);
  return violations;
}

/** Leader Append-Only (Raft §5.3): a leader never truncates its log. */
export function leaderAppendOnlyViolations(before: RaftStatus, after: RaftStatus): readonly string[] {
  const stillLeads =
    before.currentTerm === after.currentTerm && before.role === "leader" && after.role === "leader";
  return stillLeads && after.lastLogIndex < before.lastLogIndex
    ? [`the leader's log shrank from ${before.lastLogIndex} to ${after.lastLogIndex}`]
    : [];
}

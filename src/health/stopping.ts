/** Decides whether a member can be stopped now. */
import { majority } from "../engine/raft/quorum.ts";
import { leaderOf } from "../net/wire/leader-of.ts";
import type { MemberStatus } from "../net/wire/wire.ts";
import { clusterProblems, type ProblemKind } from "./problems.ts";
import { createLabelerShowingIds } from "./naming.ts";
import { NO_CONNECTION_FLAGS, type SuggestedConnectionFlags } from "./command-text.ts";

export interface StopVerdict {
  readonly canStop: boolean;
  /** The reasons for the verdict, with advice for the operator. */
  readonly reasons: readonly string[];
}

/** With one of these problems, a voter cannot be relied on to save the next write. */
const UNRELIABLE_VOTER_PROBLEMS: ReadonlySet<ProblemKind> = new Set([
  "unreachable",
  "cutOff",
  "catchingUp",
  "behind",
  "diskHangs",
  "diskFull",
  "diskShort",
  "diverged",
  "otherHistory",
  "certificateExpired",
]);

export function highestCommitIndex(members: readonly MemberStatus[]): number {
  return Math.max(0, ...members.map(({ server }) => server?.commitIndex ?? 0));
}

/**
 * Decides whether member `id` can stop safely. Another voter counts as caught up if its log reaches `committedIndex`.
 *
 * The caller must read `committedIndex` first, and poll the statuses in `members` afterwards. Under load the commit
 * index keeps growing, so the reverse order would make healthy followers seem to lag.
 */
export function assessSafeToStop(
  members: readonly MemberStatus[],
  id: number,
  committedIndex: number,
  flags: SuggestedConnectionFlags = NO_CONNECTION_FLAGS,
): StopVerdict {
  const named = createLabelerShowingIds(members).labelAtSentenceStart;
  const member = members.find((each) => each.id === id);
  const others = members.filter((each) => each.id !== id);
  const problems = clusterProblems(members, null, undefined, flags);
  const objections = others
    .filter(({ server }) => (server?.damagedValues ?? 0) > 0)
    .map(
      (each) =>
        `${named(each.id)} has damaged values, and this member may have the only copy. Wait for their repair.`,
    );
  objections.push(
    ...problems
      .filter(({ kind }) => kind === "oldRelease" || kind === "oldClusterVersion")
      .map(({ text }) => text),
  );
  if (problems.some(({ kind }) => kind === "corrupt"))
    objections.push("The alarm CORRUPT is active, and this member may have the only correct data.");
  if (member?.voter === false)
    return verdictFromObjections(objections, ["It is a learner, so no majority depends on it."]);

  const voters = others.filter(({ voter }) => voter);
  const needed = majority(voters.length + 1);
  if (voters.length < needed) {
    const why = voters.length === 0 ? "It is the only voter" : "A cluster of two voters needs both";
    return verdictFromObjections(
      [`${why}, so the cluster would stop with it. Only three or more voters survive a stop.`, ...objections],
      [],
    );
  }
  const faults = voters.flatMap(({ id: other, server }) => {
    const problem = problems.find(
      ({ kind, serverId }) => serverId === other && UNRELIABLE_VOTER_PROBLEMS.has(kind),
    );
    const lacking = committedIndex - (server?.lastLogIndex ?? 0);
    if (problem !== undefined) return [problem.text];
    return lacking > 0
      ? [`${named(other)} lacks ${lacking} of the committed entries. Wait until it has caught up.`]
      : [];
  });
  const ready = voters.length - faults.length;
  const count = `A majority needs ${needed} voters, and ${ready} of the other ${voters.length} ${ready === 1 ? "is" : "are"} ready.`;
  const leaderId = leaderOf({ members });
  if (ready < needed) objections.push(count, ...faults);
  else if (leaderId === null) objections.push("There is no leader. Wait for the election.");
  const leads = leaderId === id ? ["It leads, and transfers its leadership when it gets SIGTERM."] : [];
  return verdictFromObjections(objections, [count, ...leads]);
}

function verdictFromObjections(objections: readonly string[], assurances: readonly string[]): StopVerdict {
  return { canStop: objections.length === 0, reasons: objections.length === 0 ? assurances : objections };
}

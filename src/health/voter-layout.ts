/** Says how many failures the voters survive, where that is fewer than their number suggests. */
import { isLoopback } from "../base/loopback.ts";
import { pluralize } from "../base/format.ts";
import { parseHostAndPort } from "../base/config/peers.ts";
import { majority } from "../engine/raft/quorum.ts";
import type { MemberStatus } from "../net/wire/wire.ts";
import { raftkvCommandText, type SuggestedConnectionFlags } from "./command-text.ts";
import { problem, type Problem } from "./problems.ts";

/** Two voters are a problem, because they stop more often than one. The other layouts may be intended, and are notes. */
export function voterLayoutProblems(
  members: readonly MemberStatus[],
  flags: SuggestedConnectionFlags,
): readonly Problem[] {
  if (members.filter(({ voter }) => voter).length !== 2) return [];
  const text = `The cluster has two voters, and survives no failure: it stops when either of them does. ${moreVotersAdvice(members, flags, "Add a third")}`;
  return [problem("twoVoters", null, text)];
}

export function voterLayoutNotes(
  members: readonly MemberStatus[],
  flags: SuggestedConnectionFlags,
): readonly string[] {
  const voters = members.filter(({ voter }) => voter);
  const { length } = voters;
  if (length === 1) return ["The cluster has one voter, and survives no failure. Three voters survive one."];
  if (length < 3) return [];
  const spare = length - majority(length);
  const notes: string[] = [];
  if (length % 2 === 0) {
    const advice = moreVotersAdvice(members, flags, "Add or remove one");
    notes.push(
      `The cluster has ${length} voters, and survives only ${pluralize(spare, "failure")}, as ${length - 1} voters do. ${advice}`,
    );
  }
  for (const [host, atHost] of Map.groupBy(voters, ({ address }) => parseHostAndPort(address)?.host)) {
    // A cluster on loopback is on one machine by design.
    if (host === undefined || isLoopback(host) || atHost.length <= spare) continue;
    notes.push(
      `The host ${host} has ${atHost.length} of the ${length} voters, so the cluster stops if that machine fails.`,
    );
  }
  return notes;
}

function moreVotersAdvice(
  members: readonly MemberStatus[],
  flags: SuggestedConnectionFlags,
  otherwise: string,
): string {
  const learner = members.find(({ voter }) => !voter);
  if (learner === undefined) return `${otherwise}.`;
  return `To give the learner a vote, run ${raftkvCommandText(flags, "member", "promote", learner.id)}.`;
}

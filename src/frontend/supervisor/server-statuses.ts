/** Evaluates the servers' Status replies, to decide whether StartRaft has finished and whether ReplaceServer is safe. */
import { RaftKvError } from "../../base/errors.ts";
import type { Cluster } from "../../routing/calls/cluster.ts";
import type { StatusAnswer } from "../../routing/calls/server-clients.ts";
import { votersOf } from "../../engine/raft/configuration.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import { MIN_VOTERS_FOR_REJOIN } from "../../health/advice.ts";

/** Returns whether all servers respond, all are in the same term, and exactly one is the leader. */
export function hasOneLeader(answers: readonly StatusAnswer[]): boolean {
  const statuses = answers.flatMap(({ status }) => status ?? []);
  const terms = new Set(statuses.map(({ term }) => term));
  const leaders = statuses.filter(({ role }) => role === "leader");
  return statuses.length === answers.length && terms.size === 1 && leaders.length === 1;
}

/** Describes each server's role, for example "server 0 does not answer, server 1 is follower in term 3". */
export function describeRoles(answers: readonly StatusAnswer[]): string {
  const roles = answers.map(({ id, status }) =>
    status === null
      ? `server ${id} does not answer`
      : `server ${id} is ${status.role} in term ${status.term}`,
  );
  return roles.join(", ");
}

/**
 * Checks that server `id` can safely lose its files: there must be enough other voters, and all must be running and
 * voting. Throws RaftKvError "failedPrecondition" otherwise. The server repeats this check when it starts with
 * --rejoin, but by then its files have already been set aside.
 */
export function checkOtherVotersReady(
  { members }: Cluster,
  id: MemberId,
  answers: readonly StatusAnswer[],
): void {
  const refuse = (why: string): never => {
    throw new RaftKvError("failedPrecondition", `server ${id} cannot be replaced: ${why}`);
  };
  const voters = votersOf(members);
  if (voters.length < MIN_VOTERS_FOR_REJOIN) {
    refuse(`in a cluster of ${voters.length}, no other server is sure to have its data`);
  }
  for (const { id: other, status } of answers) {
    if (other === id || !voters.includes(other)) continue;
    if (status === null)
      refuse(
        `every other server must run, and server ${other} does not answer: "raftkv check" prints what works now`,
      );
    // An abstaining server needs a leader to catch up from. If server `id` were replaced now, it would abstain too, and
    // too few voters might remain to elect that leader.
    if (status?.abstains === true) {
      refuse(
        `server ${other} was replaced and has not caught up yet: wait, then try again; ` +
          `if there is no leader, start server ${id} with its old files first`,
      );
    }
  }
}

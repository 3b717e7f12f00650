/** Evaluates the servers' Status replies, to decide whether StartRaft has finished and whether ReplaceServer is safe. */
import { RaftKvError } from "../../base/errors.ts";
import type { Cluster } from "../../leader-proxy/cluster.ts";
import type { StatusAnswer } from "../../leader-proxy/server-clients.ts";
import { votersOf } from "../../engine/raft/configuration.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import { MIN_VOTERS_FOR_REJOIN } from "../../health/advice.ts";

/** Returns whether all servers answer and are in one term, and one of them leads. */
export function hasOneLeader(answers: readonly StatusAnswer[]): boolean {
  const statuses = answers.flatMap(({ status }) => status ?? []);
  const terms = new Set(statuses.map(({ term }) => term));
  const leaders = statuses.filter(({ role }) => role === "leader");
  return statuses.length === answers.length && terms.size === 1 && leaders.length === 1;
}

/** Returns "server 0 does not answer, server 1 is follower in term 3". */
export function describeRoles(answers: readonly StatusAnswer[]): string {
  const roles = answers.map(({ id, status }) =>
    status === null
      ? `server ${id} does not answer`
      : `server ${id} is ${status.role} in term ${status.term}`,
  );
  return roles.join(", ");
}

/**
 * Throws RaftKvError "failedPrecondition" unless there are enough other voters, and all are running and voting, so that
 * server `id` can safely lose its files. The server checks this again when it starts with --rejoin, but by then its
 * files have been set aside.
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
    // Replacing server `id` now would remove another vote, and might leave no leader for the abstaining server to catch
    // up from.
    if (status?.abstains === true) {
      refuse(
        `server ${other} was replaced and has not caught up yet: wait, then try again; ` +
          `if there is no leader, start server ${id} with its old files first`,
      );
    }
  }
}

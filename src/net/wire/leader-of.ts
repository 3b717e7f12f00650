import type { ClusterStatus } from "./wire.ts";

/**
 * Returns the leader's id, or null. If several members claim to lead, the highest term wins, because a deposed leader
 * may not have stepped down yet.
 */
export function leaderOf({ members }: Pick<ClusterStatus, "members">): number | null {
  const leaders = members.flatMap(({ server }) => (server?.role === "leader" ? [server] : []));
  return leaders.toSorted((a, b) => b.term - a.term)[0]?.id ?? null;
}

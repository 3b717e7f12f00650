import type { ClusterStatus } from "./wire.ts";

/** Returns the leader's id, or null. A deposed leader may not know it yet, so the one with the highest term counts. */
export function leaderOf({ members }: Pick<ClusterStatus, "members">): number | null {
  const leaders = members.flatMap(({ server }) => (server?.role === "leader" ? [server] : []));
  return leaders.toSorted((a, b) => b.term - a.term)[0]?.id ?? null;
}

import { RaftKvError } from "../base/errors.ts";
import type { FrontendClient } from "../client/commands/frontend-client.ts";
import { leaderOf } from "../net/wire/leader-of.ts";
import type { ClusterStatus, MemberStatus } from "../net/wire/wire.ts";
import { SnapshotCall, type DownloadableSnapshot } from "./download/snapshot-call.ts";

/** The pause before a cluster without a leader is asked again. */
const LEADER_POLL_INTERVAL_MS = 200;

const NO_LEADER_MESSAGE =
  'the cluster has no leader, so nothing was saved: see "raftkv check". In an emergency, ' +
  '"raftkv snapshot save FILE --consistency local" saves what one member has, which may be old';

export interface LeaderWait {
  readonly waitMs: number;
  /** Whether a member's snapshot is taken if no leader appears. */
  readonly acceptsLocal: boolean;
}

/**
 * Requests a snapshot. Through a frontend, the snapshot comes from the leader. A client that is connected directly to a
 * member gets that member's snapshot instead, even if the member is a follower. A follower first catches up with the
 * leader. `timeoutMs` limits each silence. Rejects with RaftKvError.
 */
export async function takeLeaderSnapshot(
  frontend: FrontendClient,
  timeoutMs: number,
  { waitMs, acceptsLocal }: LeaderWait = { waitMs: timeoutMs, acceptsLocal: false },
): Promise<DownloadableSnapshot> {
  const deadlineMs = performance.now() + waitMs;
  // In a healthy cluster, the first request needs nothing from the status. Sending both at once saves three round trips.
  using early = new SnapshotCall(frontend.dialer, frontend.address, {
    anyServer: true,
    withoutLeader: false,
  });
  for (let isFirst = true; ; isFirst = false) {
    const cluster = await frontend.call("Status", {});
    const isLate = performance.now() > deadlineMs;
    const withoutLeader = isLate && acceptsLocal && leaderOf(cluster) === null;
    const source = chooseSource(cluster, withoutLeader);
    const usesEarly = isFirst && leaderOf(cluster) !== null && source !== undefined;
    if (isFirst && !usesEarly) early[Symbol.dispose]();
    if (source !== undefined) {
      const isMember = cluster.memberId !== undefined;
      const leaderId = leaderOf(cluster) ?? source.server?.leaderId ?? source.id;
      const request = { anyServer: isMember || leaderId !== source.id, withoutLeader, to: source.id };
      using call = usesEarly ? early : new SnapshotCall(frontend.dialer, frontend.address, request);
      // A member's own address may be closed to clients.
      const memberAddress = isMember ? frontend.address : source.address;
      const snapshot = await call.receive({ memberAddress, leaderId }, timeoutMs).catch((error: unknown) => {
        // The early dial can time out while this process is still loading, and a frontend may have tried a former leader.
        if (usesEarly && error instanceof RaftKvError && error.code === "unavailable") return null;
        throw error;
      });
      if (snapshot !== null) return snapshot;
      if (usesEarly) continue;
    }
    if (isLate && (!acceptsLocal || performance.now() > deadlineMs + timeoutMs || source === undefined))
      throw new RaftKvError("unavailable", NO_LEADER_MESSAGE);
    await Bun.sleep(LEADER_POLL_INTERVAL_MS);
  }
}

/**
 * Chooses the server that takes the snapshot. A client of a member uses that member. A client of a frontend uses the
 * leader, or else the member with the highest applied index. Unless `withoutLeader` is set, the server must have a leader.
 */
function chooseSource(cluster: ClusterStatus, withoutLeader: boolean): MemberStatus | undefined {
  const leaderId = leaderOf(cluster);
  const chosenId = cluster.memberId ?? leaderId;
  return cluster.members
    .filter((member) => (chosenId === null ? appliedIndexOf(member) > 0 : member.id === chosenId))
    .filter(({ server }) => withoutLeader || leaderId !== null || server?.leaderId !== undefined)
    .toSorted((a, b) => appliedIndexOf(b) - appliedIndexOf(a))[0];
}

function appliedIndexOf({ server }: MemberStatus): number {
  return server?.lastApplied ?? 0;
}

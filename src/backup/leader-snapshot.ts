import { RaftKvError } from "../base/errors.ts";
import { throwIfErrorReply, type FrontendClient } from "../client/commands/frontend-client.ts";
import type { Dialer } from "../net/dialer.ts";
import { leaderOf } from "../net/wire/leader-of.ts";
import { RpcClient } from "../net/rpc-client.ts";
import { snapshotInfoFromWire, snapshotInfoToWire } from "../net/wire/snapshot-codec.ts";
import type { ClusterStatus, MemberStatus } from "../net/wire/wire.ts";
import { collectGarbageIfDue } from "./garbage.ts";
import { downloadSnapshot } from "./snapshot-download.ts";
import type { SnapshotInfo } from "../engine/storage/snapshot/snapshot-stream.ts";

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

/** A snapshot that a server has created for this client to download. */
export interface DownloadableSnapshot extends Disposable {
  /** The leader's id, even if a follower serves the snapshot. If there is no leader, the id of the server that serves it. */
  readonly serverId: number;
  /** Whether the snapshot holds every write that was acknowledged before the request. Otherwise it holds what its server had applied. */
  readonly isLinearizable: boolean;
  readonly info: SnapshotInfo;
  /**
   * Downloads the snapshot from its beginning, and verifies its checksum at the end. A leader change does not interrupt
   * the download. Rejects with RaftKvError, whose code is "unavailable" if `signal` was aborted.
   */
  chunks(signal: AbortSignal): AsyncGenerator<Uint8Array>;
}

/**
 * Requests a snapshot. Through a frontend, the snapshot comes from the leader. A client that is connected directly to a
 * member gets that member's snapshot instead, even if the member is a follower. A follower first catches up with the
 * leader. `timeoutMs` limits each call. Rejects with RaftKvError.
 */
export async function takeLeaderSnapshot(
  frontend: FrontendClient,
  timeoutMs: number,
  { waitMs, acceptsLocal }: LeaderWait = { waitMs: timeoutMs, acceptsLocal: false },
): Promise<DownloadableSnapshot> {
  const deadlineMs = performance.now() + waitMs;
  for (;;) {
    const cluster = await frontend.call("Status", {});
    const isLate = performance.now() > deadlineMs;
    const withoutLeader = isLate && acceptsLocal && leaderOf(cluster) === null;
    const source = chooseSource(cluster, withoutLeader);
    if (source !== undefined) {
      // A member's own address may be closed to clients.
      const address = cluster.memberId === undefined ? source.address : frontend.address;
      const id = withoutLeader ? source.id : (leaderOf(cluster) ?? source.server?.leaderId ?? source.id);
      const request = { anyServer: cluster.memberId !== undefined || id !== source.id, withoutLeader };
      const snapshot = await requestSnapshotFromServer(frontend.dialer, { id, address }, request, timeoutMs);
      if (snapshot !== null) return snapshot;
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

/** Requests a snapshot from one server. Resolves to null if the server refuses because it is no longer the leader. */
export async function requestSnapshotFromServer(
  dialer: Dialer,
  { id, address }: Pick<MemberStatus, "id" | "address">,
  request: { readonly anyServer: boolean; readonly withoutLeader: boolean },
  timeoutMs: number,
): Promise<DownloadableSnapshot | null> {
  const server = new RpcClient("KeyValueStore", address, dialer);
  const close = () => server.close();
  try {
    const reply = await server.call("TakeSnapshot", request, timeoutMs);
    if (reply.code === "NOT_LEADER") {
      close();
      return null;
    }
    throwIfErrorReply(reply);
    const info = snapshotInfoFromWire(reply);
    const chunks = (signal: AbortSignal): AsyncGenerator<Uint8Array> =>
      downloadSnapshot(address, info, async (offset) => {
        if (signal.aborted) throw new RaftKvError("unavailable", "interrupted");
        const { data } = await server.call(
          "ReadSnapshot",
          { ...snapshotInfoToWire(info), offset },
          timeoutMs,
        );
        collectGarbageIfDue(data.length);
        return data;
      });
    return { serverId: id, isLinearizable: !request.withoutLeader, info, chunks, [Symbol.dispose]: close };
  } catch (error) {
    close();
    throw error;
  }
}

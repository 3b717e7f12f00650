import { RaftKvError } from "../base/errors.ts";
import { throwIfErrorReply, type FrontendClient } from "../cli-client/frontend-client.ts";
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

/**
 * How long to wait for a leader before taking the snapshot without one. This is longer than an election with etcd's
 * default timeouts.
 */
const LEADER_WAIT_MS = 3000;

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
 * member gets that member's snapshot instead, even if the member is a follower.
 *
 * `timeoutMs` limits each call, and the wait for a leader. If `needsLeader` is false, and no leader appears, a member's
 * snapshot is taken anyway. Rejects with RaftKvError.
 */
export async function takeLeaderSnapshot(
  frontend: FrontendClient,
  timeoutMs: number,
  needsLeader: boolean = true,
): Promise<DownloadableSnapshot> {
  const leaderlessMs = needsLeader ? Infinity : performance.now() + Math.min(LEADER_WAIT_MS, timeoutMs / 2);
  const deadlineMs = performance.now() + timeoutMs;
  for (;;) {
    const cluster = await frontend.call("Status", {});
    const leaderId = leaderOf(cluster);
    const leader = cluster.members.find(({ id }) => id === leaderId);
    const withoutLeader = leader === undefined && performance.now() > leaderlessMs;
    const server = withoutLeader ? chooseSnapshotMemberIfNoLeader(cluster) : leader;
    // If the client is connected to a member, download from that member, because the leader's port may be closed to
    // clients.
    const anyServer = cluster.memberId !== undefined;
    const source = server !== undefined && anyServer ? { ...server, address: frontend.address } : server;
    const snapshot =
      source === undefined
        ? null
        : await requestSnapshotFromServer(frontend.dialer, source, { anyServer, withoutLeader }, timeoutMs);
    if (snapshot !== null) return snapshot;
    if (performance.now() > deadlineMs) {
      throw new RaftKvError("unavailable", 'the cluster has no leader: see "raftkv status"');
    }
    await Bun.sleep(LEADER_POLL_INTERVAL_MS);
  }
}

/**
 * Chooses the server that takes the snapshot when there is no leader. A client of a member uses that member. A client
 * of a frontend uses the member with the highest applied index.
 */
function chooseSnapshotMemberIfNoLeader({ members, memberId }: ClusterStatus): MemberStatus | undefined {
  if (memberId !== undefined) return members.find(({ id }) => id === memberId);
  return members
    .filter((member) => appliedIndexOf(member) > 0)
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

import { crc32 } from "node:zlib";
import { RaftKvError } from "../../base/errors.ts";
import { checkReply, type FrontendClient } from "../client/frontend-client.ts";
import { leaderOf } from "../../net/wire/leader-of.ts";
import { ownCredentials } from "../../auth/identity.ts";
import { RpcClient } from "../../net/rpc-client.ts";
import { snapshotInfoFromWire, snapshotInfoToWire } from "../../net/wire/snapshot-codec.ts";
import type { MemberStatus } from "../../net/wire/wire.ts";
import { checksumText } from "../../engine/storage/text-record.ts";
import type { SnapshotInfo } from "../../engine/storage/store.ts";

/** The pause before a cluster without a leader is asked again. */
const POLL_MS = 200;

/** A snapshot that a server took on request. It holds every write that was acknowledged before. */
export interface LeaderSnapshot extends Disposable {
  /** Of the leader. */
  readonly serverId: number;
  readonly info: SnapshotInfo;
  /**
   * Reads the snapshot file from its beginning, and verifies its checksum at the end. Rejects with RaftKvError, also
   * "unavailable" when `signal` is aborted. The server stays able to serve it when another one becomes the leader.
   */
  chunks(signal: AbortSignal): AsyncGenerator<Uint8Array>;
}

/**
 * Has the member that the command calls take a snapshot, or else the leader behind the frontend. `timeoutMs` limits the wait for a leader, and each call. Rejects with the
 * RaftKvErrors of FrontendClient and RpcClient.
 */
export async function takeLeaderSnapshot(
  frontend: FrontendClient,
  timeoutMs: number,
): Promise<LeaderSnapshot> {
  const deadlineMs = performance.now() + timeoutMs;
  for (;;) {
    const cluster = await frontend.call("Status", {});
    const leaderId = leaderOf(cluster);
    const leader = cluster.members.find(({ id }) => id === leaderId);
    // The port of the leader may be closed to clients.
    const isMember = cluster.memberId !== undefined;
    const source = leader !== undefined && isMember ? { ...leader, address: frontend.address } : leader;
    const snapshot = source === undefined ? null : await takeSnapshotOf(source, isMember, timeoutMs);
    if (snapshot !== null) return snapshot;
    if (performance.now() > deadlineMs) {
      throw new RaftKvError("unavailable", 'the cluster has no leader: see "raftkv status"');
    }
    await Bun.sleep(POLL_MS);
  }
}

/** Returns null if the server is not the leader any more. */
async function takeSnapshotOf(
  { id, address }: MemberStatus,
  anyServer: boolean,
  timeoutMs: number,
): Promise<LeaderSnapshot | null> {
  const server = new RpcClient("KeyValueStore", address, ownCredentials);
  const close = () => server.close();
  try {
    const reply = await server.call("TakeSnapshot", { anyServer }, timeoutMs);
    if (reply.code === "NOT_LEADER") {
      close();
      return null;
    }
    checkReply(reply);
    const info = snapshotInfoFromWire(reply);
    const chunks = (signal: AbortSignal) => readChunks(server, info, timeoutMs, signal);
    return { serverId: id, info, chunks, [Symbol.dispose]: close };
  } catch (error) {
    close();
    throw error;
  }
}

async function* readChunks(
  server: RpcClient<"KeyValueStore">,
  info: SnapshotInfo,
  timeoutMs: number,
  signal: AbortSignal,
): AsyncGenerator<Uint8Array> {
  let checksum = 0;
  for (let offset = 0; offset < info.totalBytes;) {
    if (signal.aborted) throw new RaftKvError("unavailable", "interrupted");
    const request = { ...snapshotInfoToWire(info), offset };
    const { data } = await server.call("ReadSnapshot", request, timeoutMs);
    if (data.length === 0) throw damaged(server, `it ends at byte ${offset} instead of ${info.totalBytes}`);
    yield data;
    offset += data.length;
    checksum = crc32(data, checksum);
  }
  if (checksumText(checksum) !== info.checksum) throw damaged(server, "its checksum is wrong");
}

function damaged({ address }: RpcClient<"KeyValueStore">, what: string): RaftKvError {
  return new RaftKvError("corruption", `${address} sent a damaged snapshot: ${what}`);
}

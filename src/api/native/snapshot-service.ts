/** Takes snapshots for clients, and reads their chunks. */
import { describeError, RaftKvError } from "../../base/errors.ts";
import { memoryShares } from "../../base/process/memory-shares.ts";
import type { Node } from "../../engine/node/node.ts";
import { MAX_LEGACY_OR_BACKUP_CHUNK_BYTES } from "../../engine/node/peer-message.ts";
import { requireUnsignedInteger, invalidArgumentError } from "../../base/received.ts";
import type { CallContext, Handlers } from "../rpc-server.ts";
import { snapshotInfoFromWire, snapshotInfoToWire } from "../../net/wire/snapshot-codec.ts";
import type { ReadSnapshotArgs, TakeSnapshotArgs } from "../../../proto/raft.ts";
import type { SnapshotReply, WireSnapshotInfo } from "../../net/wire/wire.ts";
import { NO_PERMISSIONS_REQUIRED, type Authorizer } from "../../auth/rights.ts";
import type { OpenSnapshotCache } from "./open-snapshots.ts";
import { notLeaderRefusal, leaderIdUnlessSelf, refusalForRead } from "./refusal.ts";
import type { ClientActionAuditor } from "../journal/audit.ts";
import { STANDBY_NOT_LOADED_ERROR_TEXT } from "../../net/wire/etcd-errors.ts";

export interface SnapshotContext {
  readonly node: Node;
  readonly snapshots: OpenSnapshotCache;
  readonly authorizer: Pick<Authorizer, "authorOf" | "check" | "permissionErrorFor">;
  readonly audit: Pick<ClientActionAuditor, "recordDownload">;
}

export function snapshotHandlers(
  context: SnapshotContext,
): Pick<Handlers<"KeyValueStore">, "TakeSnapshot" | "ReadSnapshot"> {
  return {
    TakeSnapshot: (args, call) => takeSnapshotForCaller(context, args, call),
    ReadSnapshot: (args) => readSnapshotChunk(context.snapshots, args),
  };
}

export async function takeSnapshotForCaller(
  { node, snapshots, authorizer, audit }: SnapshotContext,
  { anyServer, withoutLeader }: TakeSnapshotArgs,
  call: CallContext,
): Promise<Partial<SnapshotReply>> {
  const reply = await takeSnapshot(node, snapshots, anyServer, withoutLeader);
  // Check the caller's permissions again, because they may have been revoked while the snapshot was taken.
  authorizer.check(call, NO_PERMISSIONS_REQUIRED);
  if (reply.error === undefined) audit.recordDownload("a snapshot", authorizer.authorOf(call));
  return reply;
}

/** Yields all chunks of an open snapshot, for as long as the caller may have them. One chunk is in memory at a time. */
export async function* streamSnapshotChunks(
  { snapshots, authorizer }: SnapshotContext,
  opened: WireSnapshotInfo,
  call: CallContext,
): AsyncGenerator<{ readonly data: Uint8Array }> {
  const info = snapshotInfoFromWire(opened);
  // The caller's token may expire during a long transfer, so only the rights are checked again.
  const caller = authorizer.check(call, NO_PERMISSIONS_REQUIRED);
  const { answerChunkBytes } = memoryShares.get();
  // A chunk is held as it was read, and once more in its encoded response.
  call.memory.keepInsideGate(2 * answerChunkBytes);
  for (let offset = 0; offset < info.totalBytes; offset += answerChunkBytes) {
    const data = await snapshots.read(info, offset, answerChunkBytes);
    const refusal = authorizer.permissionErrorFor(caller, () => ["root"]);
    if (refusal !== null) throw refusal;
    yield { data };
  }
}

/** Reads the chunk at `args.offset` of an open snapshot. The base of a backup is such a snapshot, too. */
export async function readSnapshotChunk(
  snapshots: OpenSnapshotCache,
  args: ReadSnapshotArgs,
): Promise<{ readonly data: Uint8Array }> {
  const info = snapshotInfoFromWire(args);
  const offset = requireUnsignedInteger("offset", args.offset);
  if (offset > info.totalBytes) {
    throw invalidArgumentError(`offset is ${offset}, but the snapshot has ${info.totalBytes} bytes`);
  }
  return { data: await snapshots.read(info, offset, MAX_LEGACY_OR_BACKUP_CHUNK_BYTES) };
}

/**
 * Takes a snapshot that contains every write acknowledged before the call. With `withoutLeader`, writes that this
 * server has not applied yet can be missing.
 */
async function takeSnapshot(
  node: Node,
  snapshots: OpenSnapshotCache,
  anyServer: boolean,
  withoutLeader: boolean,
): Promise<Partial<SnapshotReply>> {
  const { role, leaderId } = node.status();
  if (role !== "leader" && !withoutLeader) {
    const refusal = anyServer
      ? refusalForRead(await node.awaitLinearizableRead())
      : notLeaderRefusal(leaderId);
    if (refusal !== null) return refusal;
  }
  if (node.logFeed.isStandbyAwaitingFirstCopy)
    return { error: STANDBY_NOT_LOADED_ERROR_TEXT, code: "FAILED_PRECONDITION" };
  try {
    await node.maintenance.takeSnapshot();
    const source = await node.maintenance.openSnapshot();
    if (source === null) return { error: "the snapshot was replaced; retry", code: "UNAVAILABLE" };
    snapshots.add(source);
    return snapshotInfoToWire(source.info);
  } catch (error) {
    if (!(error instanceof RaftKvError)) throw error;
    if (error.code === "notLeader") return notLeaderRefusal(leaderIdUnlessSelf(node));
    return { error: describeError(error), code: "UNAVAILABLE" };
  }
}

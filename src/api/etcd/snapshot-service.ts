/** Streams a backup to a client of etcd. It contains every write that was acknowledged before the call. */
import { crc32 } from "node:zlib";
import { RaftKvError } from "../../base/errors.ts";
import { encodeMessage } from "../../base/message-writer.ts";
import { frameMessage } from "../../net/grpc/message.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import { streaming, type ServerStream } from "../../net/grpc/streaming-method.ts";
import type { Node } from "../../engine/node/node.ts";
import { paddedBytes, withTrailer } from "../../engine/storage/backup-file.ts";
import type { SnapshotInfo } from "../../engine/storage/store.ts";
import { checksumText } from "../../engine/storage/text-record.ts";
import type { OpenSnapshots } from "../raft/open-snapshots.ts";
import { NO_NEEDS } from "../../auth/rights.ts";
import { ETCD_VERSION } from "./header.ts";
import type { EtcdContext, EtcdMethod } from "./method.ts";

export const SNAPSHOT = "/etcdserverpb.Maintenance/Snapshot";

const CHUNK_BYTES = 256 * 1024;

interface SnapshotContext extends EtcdContext {
  readonly node: Node;
  readonly snapshots: OpenSnapshots;
}

export function snapshotMethod(context: SnapshotContext): EtcdMethod {
  const serve = (stream: ServerStream): Promise<void> =>
    sendBackup(context, stream).catch((error: unknown) => {
      throw error instanceof RaftKvError ? new GrpcError(STATUS.unavailable, error.message) : error;
    });
  return [SNAPSHOT, streaming(serve, context.queue)];
}

async function sendBackup({ access, node, snapshots }: SnapshotContext, stream: ServerStream): Promise<void> {
  await access.ready(stream.call, NO_NEEDS);
  await node.takeSnapshot();
  const source = await node.openSnapshot();
  if (source === null) throw new RaftKvError("unavailable", "the snapshot was replaced; retry");
  snapshots.add(source);
  let remainingBytes = paddedBytes(source.info.totalBytes);
  for await (const chunk of withTrailer(readChunks(snapshots, source.info))) {
    // As in etcd, the hash does not count.
    remainingBytes = Math.max(0, remainingBytes - chunk.length);
    const response = encodeMessage([
      [2, remainingBytes],
      [3, chunk],
      [4, ETCD_VERSION],
    ]);
    await stream.send(frameMessage(response));
  }
}

async function* readChunks(snapshots: OpenSnapshots, info: SnapshotInfo): AsyncGenerator<Uint8Array> {
  let checksum = 0;
  for (let offset = 0; offset < info.totalBytes; offset += CHUNK_BYTES) {
    const chunk = await snapshots.read(info, offset, CHUNK_BYTES);
    checksum = crc32(chunk, checksum);
    yield chunk;
  }
  // Otherwise a damaged file would get a valid hash, and fail only when it is restored.
  if (checksumText(checksum) !== info.checksum)
    throw new RaftKvError("corruption", "the snapshot on this server's disk is damaged");
}

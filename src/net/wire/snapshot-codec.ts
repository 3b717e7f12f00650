/**
 * Converts snapshot messages between the node's types and the wire types, and checks incoming ones as codec.ts does. The
 * content of a snapshot is checked later, with its checksums.
 */
import {
  MAX_CHECKPOINT_CHUNK_BYTES,
  type SnapshotChunk,
  type SnapshotChunkReply,
} from "../../engine/node/peer-message.ts";
import { requireUnsignedInteger, invalidArgumentError } from "../../base/received.ts";
import type {
  InstallSnapshotArgs,
  WireInstallSnapshotReply,
  WireSnapshotInfo,
  MessageToSend,
} from "./wire.ts";

type SnapshotInfo = SnapshotChunk["info"];

/** A sanity limit on the announced size of a snapshot. */
const MAX_SNAPSHOT_BYTES = 2 ** 40;

const CHECKSUM_PATTERN = /^[0-9a-f]{8}$/;

export function chunkToWire(chunk: SnapshotChunk, clusterId: string): MessageToSend<InstallSnapshotArgs> {
  const { term, leaderId, info, offset, data } = chunk;
  const { position, totalBytes, checksum } = info;
  return {
    term,
    leaderId,
    lastIncludedIndex: position.index,
    lastIncludedTerm: position.term,
    offset,
    data,
    totalBytes,
    checksum,
    clusterId,
    runId: chunk.runId,
  };
}

/** Validates and converts an InstallSnapshot request. Throws RaftKvError "invalidArgument". */
export function chunkFromWire(args: InstallSnapshotArgs): SnapshotChunk {
  const { lastIncludedIndex, lastIncludedTerm, totalBytes, checksum, data } = args;
  const term = requireUnsignedInteger("term", args.term);
  const info = snapshotInfoFromWire({
    index: lastIncludedIndex,
    term: lastIncludedTerm,
    totalBytes,
    checksum,
  });
  const offset = requireUnsignedInteger("offset", args.offset);
  if (info.position.term > term) {
    throw invalidArgumentError(
      `lastIncludedTerm is ${lastIncludedTerm}, above the leader's term, which is ${term}`,
    );
  }
  if (data.length > MAX_CHECKPOINT_CHUNK_BYTES) {
    throw invalidArgumentError(
      `the chunk has ${data.length} bytes; the maximum is ${MAX_CHECKPOINT_CHUNK_BYTES}`,
    );
  }
  if (offset + data.length > totalBytes) {
    throw invalidArgumentError(
      `the chunk ends at byte ${offset + data.length}, but the snapshot has ${totalBytes}`,
    );
  }
  // Copy the data: the decoder returns a view of the message buffer.
  const own = new Uint8Array(data);
  return {
    kind: "snapshotChunk",
    runId: args.runId,
    term,
    leaderId: requireUnsignedInteger("leaderId", args.leaderId),
    info,
    offset,
    data: own,
  };
}

/** Validates and converts an InstallSnapshot reply. Throws RaftKvError "invalidArgument". */
export function chunkReplyFromWire(reply: WireInstallSnapshotReply): SnapshotChunkReply {
  return {
    kind: "snapshotChunkReply",
    term: requireUnsignedInteger("term", reply.term),
    nextOffset: requireUnsignedInteger("nextOffset", reply.nextOffset),
    installed: reply.installed,
  };
}

export function snapshotInfoToWire({ position, totalBytes, checksum }: SnapshotInfo): WireSnapshotInfo {
  return { index: position.index, term: position.term, totalBytes, checksum };
}

/** Validates and converts a snapshot's position, size and checksum. Throws RaftKvError "invalidArgument". */
export function snapshotInfoFromWire({ index, term, totalBytes, checksum }: WireSnapshotInfo): SnapshotInfo {
  const position = {
    index: requireUnsignedInteger("snapshot index", index),
    term: requireUnsignedInteger("snapshot term", term),
  };
  if (position.index === 0 || position.term === 0)
    throw invalidArgumentError("the index and term of a snapshot must be at least 1");
  if (requireUnsignedInteger("totalBytes", totalBytes) < 1 || totalBytes > MAX_SNAPSHOT_BYTES) {
    throw invalidArgumentError(`totalBytes is ${totalBytes}; it must be from 1 to ${MAX_SNAPSHOT_BYTES}`);
  }
  if (!CHECKSUM_PATTERN.test(checksum))
    throw invalidArgumentError("the checksum must be 8 lowercase hex digits");
  return { position, totalBytes, checksum };
}

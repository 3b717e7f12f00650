/** Decodes the values in etcd's files. Errors from a BoltReader are passed on to the caller. */
import { RaftKvError } from "../base/errors.ts";
import { MessageCursor } from "../base/protobuf/message-cursor.ts";
import type { ProtoFields } from "../base/protobuf/proto-fields.ts";
import type { Revision } from "../engine/kv/key-version.ts";
import type { BoltItem, BoltReader } from "./bbolt/reader.ts";
import {
  BUCKETS,
  KEYS_IN_META_BUCKET,
  REVISION_KEY_BYTES,
  REVISION_SEPARATOR,
  TOMBSTONE_SUFFIX_BYTE,
} from "./schema.ts";

export interface RevisionKey {
  readonly revision: Revision;
  /** etcd's sub-revision: the position of the change within its transaction, from 0. */
  readonly subRevision: number;
  readonly isDeletion: boolean;
}

/** Decodes an item's protobuf value with `decode`. A malformed message is reported as corruption. */
export function decodeBoltItemValue<T>(
  bolt: BoltReader,
  item: BoltItem,
  decode: (cursor: MessageCursor) => T,
): T {
  try {
    return decode(new MessageCursor(item.value));
  } catch (error) {
    const isMalformed = error instanceof RaftKvError && error.code === "invalidArgument";
    throw isMalformed ? bolt.corruptionError(item.valueFileOffset, error.message) : error;
  }
}

/** Returns the big-endian uint64 that is stored under `key`, or 0 if the key is missing. */
export function readBucketUint64(bolt: BoltReader, bucket: string, key: string): number {
  const item = bolt.get(bucket, key);
  if (item === null) return 0;
  const number = item.value.length === 8 ? readSafeUint64(item.value, 0) : null;
  if (number === null) throw bolt.corruptionError(item.valueFileOffset, `${key} is not a number below 2^53`);
  return number;
}

/** Returns the revision of the last compaction, finished or not; 0 if there was none. */
export function compactedRevisionIn(bolt: BoltReader): Revision {
  const items = [KEYS_IN_META_BUCKET.scheduledCompaction, KEYS_IN_META_BUCKET.finishedCompaction].map((key) =>
    bolt.get(BUCKETS.meta, key),
  );
  return Math.max(
    ...items.map((item) =>
      item === null ? 0 : decodeRevisionKey(bolt, item.value, item.valueFileOffset).revision,
    ),
  );
}

/**
 * Returns whether "etcdutl snapshot restore --bump-revision" was the last to write the database. It adds a revision
 * without a key, and schedules a compaction to it, which etcd finishes at its start.
 */
export function hasUnfinishedBump(bolt: BoltReader): boolean {
  const scheduled = bolt.get(BUCKETS.meta, KEYS_IN_META_BUCKET.scheduledCompaction)?.value;
  const finished = bolt.get(BUCKETS.meta, KEYS_IN_META_BUCKET.finishedCompaction)?.value;
  if (scheduled === undefined || finished?.equals(scheduled) === true) return false;
  return bolt.get(BUCKETS.key, scheduled.toString("latin1"))?.value.length === 0;
}

/** Decodes a revision in etcd's format. `offset` is its position in the file, for error messages. */
export function decodeRevisionKey(bolt: BoltReader, bytes: Buffer, offset: number): RevisionKey {
  const isDeletion =
    bytes.length === REVISION_KEY_BYTES + 1 && bytes[REVISION_KEY_BYTES] === TOMBSTONE_SUFFIX_BYTE;
  const isWellFormed = (isDeletion || bytes.length === REVISION_KEY_BYTES) && bytes[8] === REVISION_SEPARATOR;
  const revision = isWellFormed ? readSafeUint64(bytes, 0) : null;
  const number = isWellFormed ? readSafeUint64(bytes, 9) : null;
  if (revision === null || number === null)
    throw bolt.corruptionError(offset, "this is not a revision below 2^53");
  return { revision, subRevision: number, isDeletion };
}

function readSafeUint64(bytes: Buffer, at: number): number | null {
  const count = bytes.readUInt32BE(at) * 2 ** 32 + bytes.readUInt32BE(at + 4);
  return Number.isSafeInteger(count) ? count : null;
}

/** The id of a member or a cluster, in hexadecimal, as etcd prints it. */
export type HexMemberOrClusterId = string;

/** Returns a field as a member or cluster id. Throws if the message is malformed. */
export function readProtoFieldAsId(message: ProtoFields, field: number): HexMemberOrClusterId {
  return formatEtcdId(message.bigIntegerField(field));
}

export function formatEtcdId(id: bigint): HexMemberOrClusterId {
  return BigInt.asUintN(64, id).toString(16);
}

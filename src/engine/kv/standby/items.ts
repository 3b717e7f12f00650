/** Encodes the payload of a standby step as repeated protobuf fields: 1 is a key version (etcd's KeyValue), 2 is a lease. */
import type { ByteRange, ByteString } from "../../../base/byte-string.ts";
import { bytesTag, integerTag, MessageCursor } from "../../../base/protobuf/message-cursor.ts";
import { encodeMessage } from "../../../base/protobuf/message-writer.ts";
import { invalidArgumentError } from "../../../base/received.ts";
import { NO_LEASE, type LeaseId } from "../key-version.ts";
import { isNonNegativeInteger } from "../state/sections.ts";
import type { KeyVersionMetadata } from "../store/writing/store-writer.ts";
import { KEY_VALUE } from "../txn/etcd-fields.ts";

const VERSION_ITEM_FIELD = 1;
const LEASE_ITEM_FIELD = 2;
const LEASE_ID_FIELD = 1;
const LEASE_TTL_FIELD = 2;

export interface VersionItem extends KeyVersionMetadata {
  readonly key: ByteString;
  readonly value: ByteRange;
}

export interface LeaseItem {
  readonly id: LeaseId;
  /** The TTL, or 0 if the lease has expired or been revoked. */
  readonly ttlSeconds: number;
}

/** Wraps an encoded etcd KeyValue for `StandbyStep.items`. The KeyValue of a deletion has only a key and a revision. */
export function encodeVersionItem(keyValue: Uint8Array): Buffer {
  return encodeMessage([[VERSION_ITEM_FIELD, keyValue]]);
}

export function encodeLeaseItem({ id, ttlSeconds }: LeaseItem): Buffer {
  const lease = encodeMessage([
    [LEASE_ID_FIELD, id],
    [LEASE_TTL_FIELD, ttlSeconds],
  ]);
  return encodeMessage([[LEASE_ITEM_FIELD, lease]]);
}

/** Yields the decoded items. Throws RaftKvError "invalidArgument" if one is malformed. */
export function* decodeStepItems(bytes: Buffer): Generator<VersionItem | LeaseItem, void, void> {
  const cursor = new MessageCursor(bytes);
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === bytesTag(VERSION_ITEM_FIELD)) yield decodeVersion(cursor.readMessage());
    else if (tag === bytesTag(LEASE_ITEM_FIELD)) yield decodeLease(cursor.readMessage());
    else throw invalidArgumentError("an item is neither a version nor a lease");
  }
}

/** Decodes an etcd KeyValue. Throws RaftKvError "invalidArgument" if it is malformed. */
function decodeVersion(cursor: MessageCursor): VersionItem {
  let [key, start, end] = ["", 0, 0];
  let [createRevision, modRevision, version, lease] = [0, 0, 0, NO_LEASE];
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === bytesTag(KEY_VALUE.key)) key = cursor.readByteString();
    else if (tag === bytesTag(KEY_VALUE.value)) ({ offset: start, end } = cursor.readMessage());
    else if (tag === integerTag(KEY_VALUE.create_revision)) createRevision = cursor.readLongVarint();
    else if (tag === integerTag(KEY_VALUE.mod_revision)) modRevision = cursor.readLongVarint();
    else if (tag === integerTag(KEY_VALUE.version)) version = cursor.readLongVarint();
    else if (tag === integerTag(KEY_VALUE.lease)) lease = cursor.readBigInt();
    else cursor.skip(tag & 7);
  }
  const fits =
    version === 0
      ? createRevision === 0 && start === end && lease === NO_LEASE && modRevision > 1
      : createRevision > 0 && createRevision <= modRevision;
  if (!fits || key === "" || !isNonNegativeInteger(version) || !isNonNegativeInteger(modRevision))
    throw invalidArgumentError("a version is malformed");
  const value = { bytes: cursor.bytes, start, length: end - start };
  return { key, value, createRevision, modRevision, version, lease };
}

function decodeLease(cursor: MessageCursor): LeaseItem {
  const id = cursor.seekToTag(integerTag(LEASE_ID_FIELD)) ? cursor.readBigInt() : NO_LEASE;
  const ttlSeconds = cursor.seekToTag(integerTag(LEASE_TTL_FIELD)) ? cursor.readLongVarint() : 0;
  if (id === NO_LEASE || !isNonNegativeInteger(ttlSeconds))
    throw invalidArgumentError("a lease is malformed");
  return { id, ttlSeconds };
}

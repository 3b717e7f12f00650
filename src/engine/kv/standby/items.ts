/**
 * Encodes the data in a `StandbyUpdate`, the command that copies data into a standby. The data consists of repeated
 * protobuf fields: 1 is a key version (etcd's KeyValue), 2 is a lease.
 */
import type { ByteRange, ByteString } from "../../../base/byte-string.ts";
import { bytesTag, integerTag, MessageCursor } from "../../../base/protobuf/message-cursor.ts";
import { encodeMessage } from "../../../base/protobuf/message-writer.ts";
import { invalidArgumentError } from "../../../base/received.ts";
import { NO_LEASE, type LeaseId } from "../key-version.ts";
import { isNonNegativeInteger } from "../state/sections.ts";
import type { KeyVersionMetadata } from "../store/writing/store-writer.ts";
import { KEY_VALUE_FIELDS } from "../txn/etcd-fields.ts";

const COPIED_KEY_VERSION_FIELD = 1;
const COPIED_LEASE_FIELD = 2;
const LEASE_ID_FIELD = 1;
const LEASE_TTL_FIELD = 2;

export interface CopiedKeyVersion extends KeyVersionMetadata {
  readonly key: ByteString;
  readonly value: ByteRange;
}

export interface CopiedLease {
  readonly id: LeaseId;
  /** The TTL, or 0 if the lease has expired or been revoked. */
  readonly ttlSeconds: number;
}

/** Wraps an encoded etcd KeyValue for `StandbyUpdate.items`. The KeyValue of a deletion has only a key and a revision. */
export function encodeCopiedKeyVersion(keyValue: Uint8Array): Buffer {
  return encodeMessage([[COPIED_KEY_VERSION_FIELD, keyValue]]);
}

export function encodeCopiedLease({ id, ttlSeconds }: CopiedLease): Buffer {
  const lease = encodeMessage([
    [LEASE_ID_FIELD, id],
    [LEASE_TTL_FIELD, ttlSeconds],
  ]);
  return encodeMessage([[COPIED_LEASE_FIELD, lease]]);
}

/** Decodes the `items` field of a StandbyUpdate. Throws RaftKvError "invalidArgument" if it is malformed. */
export function* decodeCopiedVersionsAndLeases(
  bytes: Buffer,
): Generator<CopiedKeyVersion | CopiedLease, void, void> {
  const cursor = new MessageCursor(bytes);
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === bytesTag(COPIED_KEY_VERSION_FIELD)) yield decodeCopiedKeyVersion(cursor.readMessage());
    else if (tag === bytesTag(COPIED_LEASE_FIELD)) yield decodeCopiedLease(cursor.readMessage());
    else throw invalidArgumentError("an item is neither a version nor a lease");
  }
}

/** Decodes an etcd KeyValue. Throws RaftKvError "invalidArgument" if it is malformed. */
function decodeCopiedKeyVersion(cursor: MessageCursor): CopiedKeyVersion {
  let [key, start, end] = ["", 0, 0];
  let [createRevision, modRevision, version, lease] = [0, 0, 0, NO_LEASE];
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === bytesTag(KEY_VALUE_FIELDS.key)) key = cursor.readByteString();
    else if (tag === bytesTag(KEY_VALUE_FIELDS.value)) ({ offset: start, end } = cursor.readMessage());
    else if (tag === integerTag(KEY_VALUE_FIELDS.create_revision)) createRevision = cursor.readVarint64();
    else if (tag === integerTag(KEY_VALUE_FIELDS.mod_revision)) modRevision = cursor.readVarint64();
    else if (tag === integerTag(KEY_VALUE_FIELDS.version)) version = cursor.readVarint64();
    else if (tag === integerTag(KEY_VALUE_FIELDS.lease)) lease = cursor.readBigInt();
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

function decodeCopiedLease(cursor: MessageCursor): CopiedLease {
  const id = cursor.seekToTag(integerTag(LEASE_ID_FIELD)) ? cursor.readBigInt() : NO_LEASE;
  const ttlSeconds = cursor.seekToTag(integerTag(LEASE_TTL_FIELD)) ? cursor.readVarint64() : 0;
  if (id === NO_LEASE || !isNonNegativeInteger(ttlSeconds))
    throw invalidArgumentError("a lease is malformed");
  return { id, ttlSeconds };
}

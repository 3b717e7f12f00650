/** Encodes the payload of a standby step as repeated protobuf fields: 1 is a key version (etcd's KeyValue), 2 is a lease. */
import type { ByteRange, ByteString } from "../../../base/byte-string.ts";
import { bytesTag, integerTag, MessageCursor } from "../../../base/protobuf/message-cursor.ts";
import { encodeMessage } from "../../../base/protobuf/message-writer.ts";
import { invalid } from "../../../base/received.ts";
import { NO_LEASE, type LeaseId } from "../key-version.ts";
import { isCount } from "../state/sections.ts";
import type { VersionNumbers } from "../store/writing/store-writer.ts";
import { KEY_VALUE } from "../txn/etcd-fields.ts";

const VERSION_FIELD = 1;
const LEASE_FIELD = 2;
const LEASE_ID_FIELD = 1;
const LEASE_TTL_FIELD = 2;

export interface VersionItem extends VersionNumbers {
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
  return encodeMessage([[VERSION_FIELD, keyValue]]);
}

export function encodeLeaseItem({ id, ttlSeconds }: LeaseItem): Buffer {
  const lease = encodeMessage([
    [LEASE_ID_FIELD, id],
    [LEASE_TTL_FIELD, ttlSeconds],
  ]);
  return encodeMessage([[LEASE_FIELD, lease]]);
}

/** Yields the decoded items. Throws RaftKvError "invalidArgument" if one is malformed. */
export function* decodeStepItems(bytes: Buffer): Generator<VersionItem | LeaseItem, void, void> {
  const cursor = new MessageCursor(bytes);
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === bytesTag(VERSION_FIELD)) yield decodeVersion(cursor.message());
    else if (tag === bytesTag(LEASE_FIELD)) yield decodeLease(cursor.message());
    else throw invalid("an item is neither a version nor a lease");
  }
}

/** Decodes an etcd KeyValue. Throws RaftKvError "invalidArgument" if it is malformed. */
function decodeVersion(cursor: MessageCursor): VersionItem {
  let [key, start, end] = ["", 0, 0];
  let [createRevision, modRevision, version, lease] = [0, 0, 0, NO_LEASE];
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === bytesTag(KEY_VALUE.key)) key = cursor.byteString();
    else if (tag === bytesTag(KEY_VALUE.value)) ({ at: start, end } = cursor.message());
    else if (tag === integerTag(KEY_VALUE.create_revision)) createRevision = cursor.wideInteger();
    else if (tag === integerTag(KEY_VALUE.mod_revision)) modRevision = cursor.wideInteger();
    else if (tag === integerTag(KEY_VALUE.version)) version = cursor.wideInteger();
    else if (tag === integerTag(KEY_VALUE.lease)) lease = cursor.bigInteger();
    else cursor.skip(tag & 7);
  }
  const fits =
    version === 0
      ? createRevision === 0 && start === end && lease === NO_LEASE && modRevision > 1
      : createRevision > 0 && createRevision <= modRevision;
  if (!fits || key === "" || !isCount(version) || !isCount(modRevision))
    throw invalid("a version is malformed");
  const value = { bytes: cursor.bytes, start, length: end - start };
  return { key, value, createRevision, modRevision, version, lease };
}

function decodeLease(cursor: MessageCursor): LeaseItem {
  const id = cursor.find(integerTag(LEASE_ID_FIELD)) ? cursor.bigInteger() : NO_LEASE;
  const ttlSeconds = cursor.find(integerTag(LEASE_TTL_FIELD)) ? cursor.wideInteger() : 0;
  if (id === NO_LEASE || !isCount(ttlSeconds)) throw invalid("a lease is malformed");
  return { id, ttlSeconds };
}

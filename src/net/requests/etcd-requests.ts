/** The requests of etcd's API that touch keys. */
import type { ByteString } from "../../base/byte-string.ts";
import type {
  DeleteOperation,
  KvOperation,
  PutOperation,
  RangeOperation,
  TxnOperation,
} from "../../engine/kv/txn/transaction.ts";
import { GrpcError, STATUS } from "../grpc/status.ts";
import {
  type KeyAccess,
  type RequestFormat,
  singleKeyDeleteOperation,
  plainPutOperation,
  plainRangeOperation,
  type SchemaDecodedRequest,
} from "./request-format.ts";
import type { KeyRange } from "../../engine/kv/key-range.ts";
import { type LeaseId, type Revision, NO_LEASE } from "../../engine/kv/key-version.ts";
import { MessageCursor, bytesTag, int64ToNearestNumber } from "../../base/protobuf/message-cursor.ts";
import { PUT_REQUEST } from "../../engine/kv/txn/etcd-fields.ts";
import { ZeroCopyPut } from "../../engine/kv/commands/command-codec.ts";
import {
  decodeDelete,
  decodePut,
  decodeRange,
  decodeTransaction,
} from "../../engine/kv/txn/transaction-codec.ts";
import { decodeWithinLimits } from "./request-cursor.ts";
import { fieldDecoder, messageDecoder, type EtcdMessages } from "../wire/etcd-codec.ts";

const toKeyAccess = (operation: KvOperation): KeyAccess => ({ operation });

export const RANGE_FORMAT: RequestFormat<RangeOperation> = {
  decode: (bytes) => decodeWithinLimits(bytes, decodeRange),
  keys: toKeyAccess,
};

export const PUT_FORMAT: RequestFormat<ZeroCopyPut | PutOperation> = {
  decode: (bytes, limits) => decodeWithinLimits(bytes, decodePutPreferringZeroCopy, limits),
  keys: (put) => toKeyAccess(put instanceof ZeroCopyPut ? plainPutOperation(put.key, put.valueBytes) : put),
};

export const DELETE_FORMAT: RequestFormat<DeleteOperation> = {
  decode: (bytes, limits) => decodeWithinLimits(bytes, decodeDelete, limits),
  keys: toKeyAccess,
};

export const TXN_FORMAT: RequestFormat<TxnOperation> = {
  decode: (bytes, limits) =>
    decodeWithinLimits(bytes, (cursor) => decodeTransaction(cursor, limits.maxOperations), limits),
  keys: toKeyAccess,
};

/** LeaseGrant and LeaseRevoke count as writes by their user, although they name no key. */
export const LEASE_CHANGE_FORMAT: RequestFormat<SchemaDecodedRequest> = { keys: () => ({ operation: null }) };

type LockOrCampaignRequest = EtcdMessages["CampaignRequest"];

interface LeaderKey extends Omit<EtcdMessages["LeaderKey"], "rev"> {
  readonly rev: Revision;
}

export const LOCK_FORMAT: RequestFormat<LockOrCampaignRequest> = {
  decode: (bytes) => ({
    ...decodeWithinLimits(bytes, messageDecoder("LockRequest")),
    value: "",
  }),
  keys: lockOrCampaignKeyAccess,
};

export const CAMPAIGN_FORMAT: RequestFormat<LockOrCampaignRequest> = {
  decode: (bytes) => decodeWithinLimits(bytes, messageDecoder("CampaignRequest")),
  keys: lockOrCampaignKeyAccess,
};

export const UNLOCK_FORMAT: RequestFormat<ByteString> = {
  decode: (bytes) => decodeWithinLimits(bytes, messageDecoder("UnlockRequest")).key,
  keys: (key) => toKeyAccess(singleKeyDeleteOperation(key)),
};

export const PROCLAIM_FORMAT: RequestFormat<LeaderKey & LockOrCampaignRequest> = {
  decode(bytes) {
    const { leader, value } = decodeWithinLimits(bytes, messageDecoder("ProclaimRequest"));
    return { ...requireLeaderKey(leader), value };
  },
  keys: ({ name, key, value, lease }) => ({ name, operation: putNeedingReadAccess(key, value, lease) }),
};

export const RESIGN_FORMAT: RequestFormat<LeaderKey> = {
  decode: (bytes) => requireLeaderKey(decodeWithinLimits(bytes, messageDecoder("ResignRequest")).leader),
  keys: ({ name, key }) => ({ name, operation: singleKeyDeleteOperation(key) }),
};

/** The format of Leader and Observe requests, which decode to the election's name. */
export const ELECTION_QUERY_FORMAT: RequestFormat<ByteString> = {
  decode: (bytes) => decodeWithinLimits(bytes, fieldDecoder("LeaderRequest", "name")),
  keys: (name) => ({ name, operation: plainRangeOperation(waiterKeyRange(name)) }),
};

/** Returns the key range "<name>/" that holds the waiters of a lock or election. */
export function waiterKeyRange(name: ByteString): KeyRange {
  return { start: `${name}/`, end: `${name}0` };
}

export function waiterKeyForLease(name: ByteString, lease: LeaseId): ByteString {
  return `${name}/${lease.toString(16)}`;
}

function lockOrCampaignKeyAccess({ name, lease, value }: LockOrCampaignRequest): KeyAccess {
  const operation = putNeedingReadAccess(waiterKeyForLease(name, lease), value, lease);
  return { name, operation, ...(lease === NO_LEASE && { within: waiterKeyRange(name) }) };
}

/**
 * Describes the put of a lock or election call for the permission check. These calls compare the key before they write
 * it, so `wantsFormer` is set to require read permission too.
 */
function putNeedingReadAccess(key: ByteString, value: ByteString, lease: LeaseId): PutOperation {
  return { ...plainPutOperation(key, value), lease, wantsFormer: true };
}

function requireLeaderKey(leader: EtcdMessages["LeaderKey"] | null): LeaderKey {
  if (leader === null) throw new GrpcError(STATUS.unknown, '"leader" field must be provided');
  return { ...leader, rev: int64ToNearestNumber(leader.rev) };
}

function decodePutPreferringZeroCopy(cursor: MessageCursor): ZeroCopyPut | PutOperation {
  return tryDecodeZeroCopyPut(cursor) ?? decodePut(cursor);
}

/** Decodes the common Put that has only a key and a value, or returns null. Does not move the caller's cursor. */
function tryDecodeZeroCopyPut({ bytes, offset, end }: MessageCursor): ZeroCopyPut | null {
  const cursor = new MessageCursor(bytes, offset, end);
  if (cursor.nextTag() !== bytesTag(PUT_REQUEST.key)) return null;
  const key = cursor.readByteString();
  if (key === "" || cursor.nextTag() !== bytesTag(PUT_REQUEST.value)) return null;
  const length = cursor.readInteger();
  return cursor.offset + length === end
    ? new ZeroCopyPut(key, { bytes, start: cursor.offset, length }, null, null)
    : null;
}

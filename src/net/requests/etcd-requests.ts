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
  type AccessedKeys,
  type RequestSpec,
  singleKeyDeleteOperation,
  putOperationWithDefaults,
  rangeOperationWithDefaults,
  type PlaceholderForGeneratedType,
} from "./request-format.ts";
import type { KeyRange } from "../../engine/kv/key-range.ts";
import { type LeaseId, type Revision, NO_LEASE } from "../../engine/kv/key-version.ts";
import { MessageCursor, bytesTag, int64ToNearestNumber } from "../../base/protobuf/message-cursor.ts";
import { PUT_REQUEST_FIELDS } from "../../engine/kv/txn/etcd-fields.ts";
import { ZeroCopyPut } from "../../engine/kv/commands/command-codec.ts";
import {
  decodeDelete,
  decodePut,
  decodeRange,
  decodeTransaction,
} from "../../engine/kv/txn/transaction-codec.ts";
import { decodeWithinLimits } from "./request-cursor.ts";
import { fieldDecoder, messageDecoder, type EtcdMessages } from "../wire/etcd-codec.ts";

const toKeyAccess = (operation: KvOperation): AccessedKeys => ({ operation });

export const RANGE_REQUEST_SPEC: RequestSpec<RangeOperation> = {
  decode: (bytes) => decodeWithinLimits(bytes, decodeRange),
  keys: toKeyAccess,
};

export const PUT_REQUEST_SPEC: RequestSpec<ZeroCopyPut | PutOperation> = {
  decode: (bytes, limits) => decodeWithinLimits(bytes, decodePutPreferringZeroCopy, limits),
  keys: (put) =>
    toKeyAccess(put instanceof ZeroCopyPut ? putOperationWithDefaults(put.key, put.valueBytes) : put),
};

export const DELETE_REQUEST_SPEC: RequestSpec<DeleteOperation> = {
  decode: (bytes, limits) => decodeWithinLimits(bytes, decodeDelete, limits),
  keys: toKeyAccess,
};

export const TXN_REQUEST_SPEC: RequestSpec<TxnOperation> = {
  decode: (bytes, limits) =>
    decodeWithinLimits(bytes, (cursor) => decodeTransaction(cursor, limits.maxOperations), limits),
  keys: toKeyAccess,
};

/** Rate limits count LeaseGrant and LeaseRevoke as writes by the calling user, although these requests name no key. */
export const LEASE_GRANT_OR_REVOKE_REQUEST_SPEC: RequestSpec<PlaceholderForGeneratedType> = {
  keys: () => ({ operation: null }),
};

type LockOrCampaignRequest = EtcdMessages["CampaignRequest"];

interface ElectionLeaderKey extends Omit<EtcdMessages["LeaderKey"], "rev"> {
  readonly rev: Revision;
}

export const LOCK_REQUEST_SPEC: RequestSpec<LockOrCampaignRequest> = {
  decode: (bytes) => ({
    ...decodeWithinLimits(bytes, messageDecoder("LockRequest")),
    value: "",
  }),
  keys: keyAccessOfLockOrCampaign,
};

export const CAMPAIGN_REQUEST_SPEC: RequestSpec<LockOrCampaignRequest> = {
  decode: (bytes) => decodeWithinLimits(bytes, messageDecoder("CampaignRequest")),
  keys: keyAccessOfLockOrCampaign,
};

export const UNLOCK_REQUEST_SPEC: RequestSpec<ByteString> = {
  decode: (bytes) => decodeWithinLimits(bytes, messageDecoder("UnlockRequest")).key,
  keys: (key) => toKeyAccess(singleKeyDeleteOperation(key)),
};

export const PROCLAIM_REQUEST_SPEC: RequestSpec<ElectionLeaderKey & LockOrCampaignRequest> = {
  decode(bytes) {
    const { leader, value } = decodeWithinLimits(bytes, messageDecoder("ProclaimRequest"));
    return { ...requireLeaderKey(leader), value };
  },
  keys: ({ name, key, value, lease }) => ({ name, operation: putOperationWithPrevKv(key, value, lease) }),
};

export const RESIGN_REQUEST_SPEC: RequestSpec<ElectionLeaderKey> = {
  decode: (bytes) => requireLeaderKey(decodeWithinLimits(bytes, messageDecoder("ResignRequest")).leader),
  keys: ({ name, key }) => ({ name, operation: singleKeyDeleteOperation(key) }),
};

/** The format of Leader and Observe requests. `decode` returns only the election's name. */
export const ELECTION_QUERY_REQUEST_SPEC: RequestSpec<ByteString> = {
  decode: (bytes) => decodeWithinLimits(bytes, fieldDecoder("LeaderRequest", "name")),
  keys: (name) => ({ name, operation: rangeOperationWithDefaults(keyRangeOfLockOrElection(name)) }),
};

/** Returns the key range "<name>/" that holds the waiters of a lock or election. */
export function keyRangeOfLockOrElection(name: ByteString): KeyRange {
  return { start: `${name}/`, end: `${name}0` };
}

export function lockOrElectionKeyForLease(name: ByteString, lease: LeaseId): ByteString {
  return `${name}/${lease.toString(16)}`;
}

function keyAccessOfLockOrCampaign({ name, lease, value }: LockOrCampaignRequest): AccessedKeys {
  const operation = putOperationWithPrevKv(lockOrElectionKeyForLease(name, lease), value, lease);
  return { name, operation, ...(lease === NO_LEASE && { within: keyRangeOfLockOrElection(name) }) };
}

/**
 * Describes the put of a lock or election call for the permission check. These calls compare the key before they write
 * it, so they need read permission too. Setting `wantsFormer` (etcd's `prev_kv`) makes the check require that
 * permission.
 */
function putOperationWithPrevKv(key: ByteString, value: ByteString, lease: LeaseId): PutOperation {
  return { ...putOperationWithDefaults(key, value), lease, wantsFormer: true };
}

function requireLeaderKey(leader: EtcdMessages["LeaderKey"] | null): ElectionLeaderKey {
  if (leader === null) throw new GrpcError(STATUS.unknown, '"leader" field must be provided');
  return { ...leader, rev: int64ToNearestNumber(leader.rev) };
}

function decodePutPreferringZeroCopy(cursor: MessageCursor): ZeroCopyPut | PutOperation {
  return tryDecodeZeroCopyPut(cursor) ?? decodePut(cursor);
}

/** Decodes the common Put that has only a key and a value, or returns null. Does not move the caller's cursor. */
function tryDecodeZeroCopyPut({ bytes, offset, end }: MessageCursor): ZeroCopyPut | null {
  const cursor = new MessageCursor(bytes, offset, end);
  if (cursor.nextTag() !== bytesTag(PUT_REQUEST_FIELDS.key)) return null;
  const key = cursor.readByteString();
  if (key === "" || cursor.nextTag() !== bytesTag(PUT_REQUEST_FIELDS.value)) return null;
  const length = cursor.readInteger();
  return cursor.offset + length === end
    ? new ZeroCopyPut(key, { bytes, start: cursor.offset, length }, null, null)
    : null;
}

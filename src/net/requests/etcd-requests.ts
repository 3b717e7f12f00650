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
  deleteOf,
  putOf,
  readOf,
  type BySchema,
} from "./request-format.ts";
import type { KeyRange } from "../../engine/kv/key-range.ts";
import { type LeaseId, type Revision, NO_LEASE } from "../../engine/kv/key-version.ts";
import { MessageCursor, bytesTag, nearestInteger } from "../../base/protobuf/message-cursor.ts";
import { PUT_REQUEST } from "../../engine/kv/txn/etcd-fields.ts";
import { ZeroCopyPut } from "../../engine/kv/commands/command-codec.ts";
import {
  decodeDelete,
  decodePut,
  decodeRange,
  decodeTransaction,
} from "../../engine/kv/txn/transaction-codec.ts";
import { decodeWithinLimits } from "./request-cursor.ts";
import { fieldDecoder, messageDecoder, type Etcd } from "../wire/etcd-codec.ts";

const accessOf = (operation: KvOperation): KeyAccess => ({ operation });

export const RANGE: RequestFormat<RangeOperation> = {
  decode: (bytes) => decodeWithinLimits(bytes, decodeRange),
  keys: accessOf,
};

export const PUT: RequestFormat<ZeroCopyPut | PutOperation> = {
  decode: (bytes, limits) => decodeWithinLimits(bytes, decodeAnyPut, limits),
  keys: (put) => accessOf(put instanceof ZeroCopyPut ? putOf(put.key, put.valueBytes) : put),
};

export const DELETE: RequestFormat<DeleteOperation> = {
  decode: (bytes, limits) => decodeWithinLimits(bytes, decodeDelete, limits),
  keys: accessOf,
};

export const TXN: RequestFormat<TxnOperation> = {
  decode: (bytes, limits) =>
    decodeWithinLimits(bytes, (cursor) => decodeTransaction(cursor, limits.maxOperations), limits),
  keys: accessOf,
};

/** LeaseGrant and LeaseRevoke count as writes by their user, although they name no key. */
export const LEASE_CHANGE: RequestFormat<BySchema> = { keys: () => ({ operation: null }) };

type Candidate = Etcd["CampaignRequest"];

interface LeaderKey extends Omit<Etcd["LeaderKey"], "rev"> {
  readonly rev: Revision;
}

export const LOCK: RequestFormat<Candidate> = {
  decode: (bytes) => ({
    ...decodeWithinLimits(bytes, messageDecoder("LockRequest")),
    value: "",
  }),
  keys: candidateKeyAccess,
};

export const CAMPAIGN: RequestFormat<Candidate> = {
  decode: (bytes) => decodeWithinLimits(bytes, messageDecoder("CampaignRequest")),
  keys: candidateKeyAccess,
};

export const UNLOCK: RequestFormat<ByteString> = {
  decode: (bytes) => decodeWithinLimits(bytes, messageDecoder("UnlockRequest")).key,
  keys: (key) => accessOf(deleteOf(key)),
};

export const PROCLAIM: RequestFormat<LeaderKey & Candidate> = {
  decode(bytes) {
    const { leader, value } = decodeWithinLimits(bytes, messageDecoder("ProclaimRequest"));
    return { ...leaderKeyOf(leader), value };
  },
  keys: ({ name, key, value, lease }) => ({ name, operation: checkedPut(key, value, lease) }),
};

export const RESIGN: RequestFormat<LeaderKey> = {
  decode: (bytes) => leaderKeyOf(decodeWithinLimits(bytes, messageDecoder("ResignRequest")).leader),
  keys: ({ name, key }) => ({ name, operation: deleteOf(key) }),
};

/** The format of Leader and Observe requests, which decode to the election's name. */
export const ELECTION: RequestFormat<ByteString> = {
  decode: (bytes) => decodeWithinLimits(bytes, fieldDecoder("LeaderRequest", "name")),
  keys: (name) => ({ name, operation: readOf(queueOf(name)) }),
};

/**
 * Returns the key range "<name>/" that holds the waiters of a lock or election. It avoids `keysWithPrefix`, which takes
 * quadratic time: 4.7 s for a name of 80,000 bytes 0xff.
 */
export function queueOf(name: ByteString): KeyRange {
  return { start: `${name}/`, end: `${name}0` };
}

export function keyInQueue(name: ByteString, lease: LeaseId): ByteString {
  return `${name}/${lease.toString(16)}`;
}

function candidateKeyAccess({ name, lease, value }: Candidate): KeyAccess {
  const operation = checkedPut(keyInQueue(name, lease), value, lease);
  return { name, operation, ...(lease === NO_LEASE && { within: queueOf(name) }) };
}

/** Describes a put that also needs read permission, because lock and election handlers compare the key first. */
function checkedPut(key: ByteString, value: ByteString, lease: LeaseId): PutOperation {
  return { ...putOf(key, value), lease, wantsFormer: true };
}

function leaderKeyOf(leader: Etcd["LeaderKey"] | null): LeaderKey {
  if (leader === null) throw new GrpcError(STATUS.unknown, '"leader" field must be provided');
  return { ...leader, rev: nearestInteger(leader.rev) };
}

function decodeAnyPut(cursor: MessageCursor): ZeroCopyPut | PutOperation {
  return decodeSimplePut(cursor) ?? decodePut(cursor);
}

/** Decodes the common Put that has only a key and a value, or returns null. Does not move the caller's cursor. */
function decodeSimplePut({ bytes, at, end }: MessageCursor): ZeroCopyPut | null {
  const cursor = new MessageCursor(bytes, at, end);
  if (cursor.nextTag() !== bytesTag(PUT_REQUEST.key)) return null;
  const key = cursor.byteString();
  if (key === "" || cursor.nextTag() !== bytesTag(PUT_REQUEST.value)) return null;
  const length = cursor.integer();
  return cursor.at + length === end
    ? new ZeroCopyPut(key, { bytes, start: cursor.at, length }, null, null)
    : null;
}

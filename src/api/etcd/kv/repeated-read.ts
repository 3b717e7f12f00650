/**
 * A member can fail while a frontend is relaying its response to a read. The frontend repeats the read at another
 * member, and relays the rest. Both responses must have the same data, so this module rewrites the request to read at
 * the revision of the first response.
 */
import { integerTag, MessageCursor } from "../../../base/protobuf/message-cursor.ts";
import { encodeMessage } from "../../../base/protobuf/message-writer.ts";
import type { Revision } from "../../../engine/kv/key-version.ts";
import { RANGE_REQUEST_FIELDS } from "../../../engine/kv/txn/etcd-fields.ts";
import { decodeRange } from "../../../engine/kv/txn/transaction-codec.ts";
import { decodeWithinLimits } from "../../../net/requests/request-cursor.ts";

/** Returns the request rewritten to read at `revision`, which comes from the header of the interrupted response. */
export type ReadRevisionRewriter = (request: Buffer, revision: Revision) => Buffer;

/** A RaftKV-only field number in TxnRequest. The field holds the revision at which a read-only transaction runs. */
const TXN_READ_REVISION_FIELD = 1000;

export function rangeRequestAtRevision(request: Buffer, revision: Revision): Buffer {
  if (decodeWithinLimits(request, decodeRange).revision > 0) return request;
  // Appending overrides the revision, because protobuf uses the last occurrence of a field.
  return Buffer.concat([request, encodeMessage([[RANGE_REQUEST_FIELDS.revision, revision]])]);
}

export function txnRequestAtRevision(request: Buffer, revision: Revision): Buffer {
  return Buffer.concat([request, encodeMessage([[TXN_READ_REVISION_FIELD, revision]])]);
}

/** Returns the read revision that `txnRequestAtRevision` has added to a TxnRequest, or 0 if there is none. */
export function revisionOfRetriedRead(request: Buffer): Revision {
  const cursor = new MessageCursor(request);
  return cursor.seekToTag(integerTag(TXN_READ_REVISION_FIELD)) ? cursor.readInteger() : 0;
}

/** Lets a frontend get the same answer from another server, when it has passed on the beginning of a long one. */
import { integerTag, MessageCursor } from "../../../base/protobuf/message-cursor.ts";
import { encodeMessage } from "../../../base/protobuf/message-writer.ts";
import type { Revision } from "../../../engine/kv/key-version.ts";
import { RANGE_REQUEST } from "../../../engine/kv/txn/etcd-fields.ts";
import { decodeRange } from "../../../engine/kv/txn/transaction-codec.ts";
import { decoded } from "../../../net/requests/request-cursor.ts";

/** Returns a read as it is repeated. `revision` is in the header of its first answer. */
export type Repeat = (request: Buffer, revision: Revision) => Buffer;

/** Our own field of TxnRequest, far from etcd's: the revision at which a transaction that only reads compares and reads. */
const READ_AT = 1000;

export function repeatedRange(request: Buffer, revision: Revision): Buffer {
  if (decoded(request, decodeRange).revision > 0) return request;
  // Of a field that occurs twice, the last one counts.
  return Buffer.concat([request, encodeMessage([[RANGE_REQUEST.revision, revision]])]);
}

export function repeatedTransaction(request: Buffer, revision: Revision): Buffer {
  return Buffer.concat([request, encodeMessage([[READ_AT, revision]])]);
}

/** Returns the revision of `repeatedTransaction`; 0 for any other valid request. */
export function repeatedAt(request: Buffer): Revision {
  const cursor = new MessageCursor(request);
  return cursor.find(integerTag(READ_AT)) ? cursor.integer() : 0;
}

/** Which calls may have a large answer that exists before their client has room for it. Fewer of them are served at a time. */
import { integerTag, type MessageCursor } from "../../../base/protobuf/message-cursor.ts";
import { DELETE_RANGE_REQUEST, PUT_REQUEST } from "../../../engine/kv/txn/etcd-fields.ts";
import type { AnswerSize } from "../../../net/grpc/server/unary-method.ts";
import { RPC } from "../../../net/methods.ts";
import { DEFAULT_REQUEST_LIMITS, type RequestLimits } from "../../../net/requests/request-limits.ts";
import type { Declaration } from "../../../net/declaration.ts";
import { decoded } from "../../../net/requests/request-cursor.ts";

/** So 128 are served for a connection, and 256 for all. */
const EXPECTED_BYTES = 28 * 1024;

/** An answer up to this size needs no room of its own: the room for serving its call covers it, or nearly. */
export const UNCLAIMED_BYTES = 32 * 1024;

/** The method checks the size, by the limit that is configured. */
const ANY_SIZE: RequestLimits = { ...DEFAULT_REQUEST_LIMITS, maxBytes: Infinity };

const MAY_BE_LARGE: AnswerSize = () => EXPECTED_BYTES;

/** Returns null for a call that never returns values. The function throws GrpcError for a malformed request. */
export function answerSizeOf({ path, largeAnswer }: Declaration): AnswerSize | null {
  if (largeAnswer) return MAY_BE_LARGE;
  const field = PREV_KV[path];
  if (field === undefined) return null;
  const hasField = (cursor: MessageCursor): boolean => cursor.find(integerTag(field));
  return (request) => (decoded(request, hasField, ANY_SIZE) ? EXPECTED_BYTES : 0);
}

/** The number of the field `prev_kv`. */
const PREV_KV: Readonly<Record<string, number>> = {
  [RPC.KV.Put.path]: PUT_REQUEST.prev_kv,
  [RPC.KV.DeleteRange.path]: DELETE_RANGE_REQUEST.prev_kv,
};

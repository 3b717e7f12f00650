/**
 * Estimates the size of responses that are built before the client can receive them, to limit how many such calls run
 * at once.
 */
import { integerTag, type MessageCursor } from "../../../base/protobuf/message-cursor.ts";
import { DELETE_RANGE_REQUEST, PUT_REQUEST } from "../../../engine/kv/txn/etcd-fields.ts";
import type { ResponseSizeEstimator } from "../../../net/grpc/server/unary-method.ts";
import { RPC } from "../../../net/methods.ts";
import { DEFAULT_REQUEST_LIMITS, type RequestLimits } from "../../../net/requests/request-limits.ts";
import type { Declaration } from "../../../net/declaration.ts";
import { decodeWithinLimits } from "../../../net/requests/request-cursor.ts";

/**
 * The bytes that a call with a possibly large response reserves in the server's memory budget for calls. That budget
 * then fits 128 such calls per connection, and 256 in total.
 */
const RESERVED_RESPONSE_BYTES = 28 * 1024;

/** A response up to this size reserves no extra memory: the call's base reservation roughly covers it. */
export const SMALL_RESPONSE_BYTES = 32 * 1024;

/** No size limit applies here, because the handler checks the configured one. */
const NO_SIZE_LIMIT: RequestLimits = { ...DEFAULT_REQUEST_LIMITS, maxBytes: Infinity };

const LARGE_RESPONSE_ESTIMATOR: ResponseSizeEstimator = () => RESERVED_RESPONSE_BYTES;

/** Returns a method's size estimator, which throws GrpcError for a malformed request; null if the method returns no values. */
export function responseSizeEstimator({ path, largeAnswer }: Declaration): ResponseSizeEstimator | null {
  if (largeAnswer) return LARGE_RESPONSE_ESTIMATOR;
  const field = PREV_KV_FIELD_BY_PATH[path];
  if (field === undefined) return null;
  const hasField = (cursor: MessageCursor): boolean => cursor.find(integerTag(field));
  return (request) => (decodeWithinLimits(request, hasField, NO_SIZE_LIMIT) ? RESERVED_RESPONSE_BYTES : 0);
}

/** The number of the field `prev_kv`. */
const PREV_KV_FIELD_BY_PATH: Readonly<Record<string, number>> = {
  [RPC.KV.Put.path]: PUT_REQUEST.prev_kv,
  [RPC.KV.DeleteRange.path]: DELETE_RANGE_REQUEST.prev_kv,
};

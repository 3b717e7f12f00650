/**
 * A response stays in the server's memory until the client has read it. This module estimates from a request whether
 * its response may be large, so that the server can limit how many calls with large responses run at once.
 */
import { integerTag, type MessageCursor } from "../../../base/protobuf/message-cursor.ts";
import { DELETE_RANGE_REQUEST_FIELDS, PUT_REQUEST_FIELDS } from "../../../engine/kv/txn/etcd-fields.ts";
import type { ResponseSizeEstimator } from "../../../net/grpc/server/unary-method.ts";
import { RPC } from "../../../net/methods.ts";
import { DEFAULT_REQUEST_LIMITS, type RequestLimits } from "../../../net/requests/request-limits.ts";
import type { MethodDeclaration } from "../../../net/declaration.ts";
import { decodeWithinLimits } from "../../../net/requests/request-cursor.ts";

/**
 * How much of the server's memory budget a call reserves if its response may be large. This is not the size of the
 * response. The value is chosen so that 128 of these calls can run at once per connection, and 256 in total.
 */
const BYTES_RESERVED_PER_LARGE_RESPONSE = 28 * 1024;

/** Every call reserves a base amount of the memory budget. That is roughly enough for a response up to this size. */
export const SMALL_RESPONSE_BYTES = 32 * 1024;

/** The estimator decodes requests of any size. The handler enforces the configured size limit later. */
const NO_SIZE_LIMIT: RequestLimits = { ...DEFAULT_REQUEST_LIMITS, maxBytes: Infinity };

const LARGE_RESPONSE_ESTIMATOR: ResponseSizeEstimator = () => BYTES_RESERVED_PER_LARGE_RESPONSE;

/**
 * Returns the estimator for a method's response size, or null if the method never returns stored values. The estimator
 * throws GrpcError for a malformed request.
 */
export function responseSizeEstimator({
  path,
  mayHaveLargeResponse,
}: MethodDeclaration): ResponseSizeEstimator | null {
  if (mayHaveLargeResponse) return LARGE_RESPONSE_ESTIMATOR;
  const field = PREV_KV_FIELD_BY_PATH[path];
  if (field === undefined) return null;
  const hasField = (cursor: MessageCursor): boolean => cursor.seekToTag(integerTag(field));
  return (request) =>
    decodeWithinLimits(request, hasField, NO_SIZE_LIMIT) ? BYTES_RESERVED_PER_LARGE_RESPONSE : 0;
}

/** The number of the field `prev_kv`. */
const PREV_KV_FIELD_BY_PATH: Readonly<Record<string, number>> = {
  [RPC.KV.Put.path]: PUT_REQUEST_FIELDS.prev_kv,
  [RPC.KV.DeleteRange.path]: DELETE_RANGE_REQUEST_FIELDS.prev_kv,
};

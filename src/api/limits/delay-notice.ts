/**
 * When a rate limit delays a call, the member announces the delay in early response headers. A frontend or the JSON
 * gateway can then release the memory that it has reserved for the response.
 */
import type { HeaderField } from "../../net/grpc/http2/hpack/header-table.ts";
import { headerValue } from "../../net/grpc/http2/request-head.ts";
import type { ServerCall } from "../../net/grpc/server/server-call.ts";

const DELAYED_BY_RATE_LIMIT_HEADER = "raftkv-delayed";

/**
 * A frontend sends this metadata when too many of the calls that it has forwarded are waiting for rate limits. If this
 * call would have to wait too, and the queue exceeds GUARANTEED_QUEUE_BYTES_PER_LIMIT (rate-gate.ts), the member
 * rejects it.
 */
export const TOO_MANY_DELAYED_CALLS_HEADER = "raftkv-crowded";

export function notifyClientOfRateLimitDelay(call: Pick<ServerCall, "sendHeaders">): void {
  call.sendHeaders([[DELAYED_BY_RATE_LIMIT_HEADER, "1"]]);
}

export function hasDelayedByRateLimitHeader(headers: readonly HeaderField[]): boolean {
  return headerValue(headers, DELAYED_BY_RATE_LIMIT_HEADER) !== null;
}

/**
 * A member sends response headers early when a rate limit delays a call, so that a frontend or the JSON gateway can
 * release the memory reserved for it.
 */
import type { HeaderField } from "../../net/grpc/http2/hpack/header-table.ts";
import { headerValue } from "../../net/grpc/http2/request-head.ts";
import type { ServerCall } from "../../net/grpc/server/server-call.ts";

const DELAYED_HEADER = "raftkv-delayed";

/**
 * Metadata from a frontend that already holds many rate-limited calls. The member then rejects excess calls instead of
 * queuing them.
 */
export const BACKLOG_FULL_HEADER = "raftkv-crowded";

export function announceDelay(call: Pick<ServerCall, "sendHeaders">): void {
  call.sendHeaders([[DELAYED_HEADER, "1"]]);
}

export function isDelayed(headers: readonly HeaderField[]): boolean {
  return headerValue(headers, DELAYED_HEADER) !== null;
}

/**
 * Multiplexes many unary calls of one method on one stream, which saves the headers, trailers and allocations of each
 * call.
 *
 * The client opens a stream for the method with MULTIPLEXED_HEADER, and sends no message. A server that supports
 * multiplexing accepts by sending its response headers at once. Other servers keep waiting for a request, so the client
 * continues with ordinary calls.
 *
 * On an accepted stream, each message is one request or one response. Responses may arrive in any order:
 *
 *   request   | id (4 bytes) | a framed message (message.ts)          |
 *   response  | id (4 bytes) | status (1) | a message, or an error    |
 */
import { GrpcError, STATUS } from "./status.ts";

export const MULTIPLEXED_HEADER = "multiplexed-calls";
export const CALL_ID_BYTES = 4;

/** Encodes the error of a failed multiplexed call as its reason, a newline, and its message. */
export function encodeErrorResponse({ reason, message }: GrpcError): Buffer {
  return Buffer.from(`${reason}\n${message}`);
}

export function decodeErrorResponse(status: number, content: Buffer): GrpcError {
  const text = content.toString();
  const end = text.indexOf("\n");
  if (end < 0) return new GrpcError(STATUS.internal, "an error without a message");
  return new GrpcError(status, text.slice(end + 1), [], text.slice(0, end));
}

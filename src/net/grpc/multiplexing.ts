/**
 * Many unary calls of one method on one stream, which saves the headers, trailers and allocations of each call.
 *
 * The client begins a call of the method with MULTIPLEXED_HEADER, and sends no message. A server that knows the header answers
 * with its own headers at once. Any other one waits for a request, and the client goes on making ordinary calls. Then each message
 * of the stream is a request or its answer, and answers may come in any order:
 *
 *   request   | id (4 bytes) | a framed message (message.ts)          |
 *   answer    | id (4 bytes) | status (1) | a message, or an error    |
 */
import { GrpcError, STATUS } from "./status.ts";

export const MULTIPLEXED_HEADER = "multiplexed-calls";
export const ID_BYTES = 4;

/** Returns the content of an answer whose status is not OK: the reason, a newline, and the message. */
export function encodeError({ reason, message }: GrpcError): Buffer {
  return Buffer.from(`${reason}\n${message}`);
}

export function decodeError(status: number, content: Buffer): GrpcError {
  const text = content.toString();
  const end = text.indexOf("\n");
  if (end < 0) return new GrpcError(STATUS.internal, "an error without a message");
  return new GrpcError(status, text.slice(end + 1), [], text.slice(0, end));
}

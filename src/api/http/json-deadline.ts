/** Reads the deadline of a JSON request from its header `Grpc-Timeout`, as etcd's gateway does. */
import { MAX_TIMER_MS } from "../../base/time.ts";
import type { HttpRequest } from "../../net/grpc/http1/http1.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import { TIMEOUT_UNIT_MS } from "../../net/grpc/timeout.ts";

/**
 * Returns the request's timeout, or Infinity if it has none. Throws GrpcError if the header is malformed or negative.
 * Unlike gRPC, etcd's gateway accepts a sign and more than eight digits, and reads 0 as no timeout.
 */
export function jsonRequestTimeoutMs(request: Pick<HttpRequest, "header">): number {
  const text = request.header("grpc-timeout") ?? "";
  if (text === "") return Infinity;
  const amount = text.slice(0, -1);
  const unitMs = TIMEOUT_UNIT_MS[text.slice(-1)];
  if (unitMs === undefined || !/^[+-]?\d+$/.test(amount))
    throw new GrpcError(STATUS.invalidArgument, `invalid grpc-timeout: ${text}`);
  const timeoutMs = Number(amount) * unitMs;
  if (timeoutMs < 0) throw new GrpcError(STATUS.deadlineExceeded, "the deadline has passed");
  return timeoutMs === 0 ? Infinity : Math.min(timeoutMs, MAX_TIMER_MS);
}

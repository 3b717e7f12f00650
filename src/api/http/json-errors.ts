/** Formats gRPC errors for the clients of the JSON gateway. */
import { STATUS, type GrpcError } from "../../net/grpc/status.ts";
import { ERROR_WIRE_MAPPINGS, errorCodeFromWire } from "../../net/wire/error-codes.ts";
import type { WireCode } from "../../net/wire/wire.ts";

/** Maps gRPC statuses to HTTP statuses, as in https://github.com/googleapis/googleapis/blob/master/google/rpc/code.proto */
const HTTP_STATUS_BY_GRPC_CODE: ReadonlyMap<number, number> = new Map([
  [STATUS.ok, 200],
  [STATUS.cancelled, 499],
  [STATUS.invalidArgument, 400],
  [STATUS.deadlineExceeded, 504],
  [STATUS.notFound, 404],
  [STATUS.alreadyExists, 409],
  [STATUS.permissionDenied, 403],
  [STATUS.unauthenticated, 401],
  [STATUS.resourceExhausted, 429],
  [STATUS.failedPrecondition, 400],
  [STATUS.aborted, 409],
  [STATUS.outOfRange, 400],
  [STATUS.unimplemented, 501],
  [STATUS.unavailable, 503],
]);

/** Returns an error as JSON, with the HTTP status that fits it. */
export function jsonErrorResponse(error: GrpcError, text: string = errorToJson(error)): Response {
  return new Response(text, {
    status: httpStatusOf(error.status),
    headers: { "content-type": "application/json" },
  });
}

/** Returns the HTTP status for the `code` of a reply of raft.proto. */
export function httpStatusOfReplyCode(code: WireCode): number {
  return httpStatusOf(
    code === "OK" ? STATUS.ok : STATUS[ERROR_WIRE_MAPPINGS[errorCodeFromWire(code)].status],
  );
}

function httpStatusOf(grpcStatus: number): number {
  return HTTP_STATUS_BY_GRPC_CODE.get(grpcStatus) ?? 500;
}

/** Formats an error as the final line of a streamed response. */
export function errorLine(error: GrpcError): string {
  return `{"error":${errorToJson(error)}}\n`;
}

function errorToJson({ status, message }: GrpcError): string {
  return JSON.stringify({ code: status, message });
}

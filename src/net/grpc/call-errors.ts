/** The errors of calls that meet damaged data or a misconfigured proxy. */
import { isCorruptionError } from "../../base/errors.ts";
import { DATA_LOSS_TRAILER, GrpcError, STATUS } from "./status.ts";

const CORRUPT_MEMBER_ERROR = new GrpcError(
  STATUS.dataLoss,
  "this member stops, because a file of it is damaged",
  [],
  "damaged",
);

/** Returns whether the data is lost on all servers. `CORRUPT_MEMBER_ERROR` does not count, since it concerns only one member's files. */
export function isDataLoss(error: GrpcError): boolean {
  if (error.trailers.some(({ name }) => name === DATA_LOSS_TRAILER)) return true;
  return error.status === STATUS.dataLoss && error.reason !== CORRUPT_MEMBER_ERROR.reason;
}

/**
 * Converts an exception from a handler to the call's gRPC error. Returns null for an unexpected exception, which
 * indicates a bug. A corruption error needs no further action from the caller, because the code that found the damage
 * is already stopping the server.
 */
export function toGrpcErrorOrNull(error: unknown): GrpcError | null {
  if (isCorruptionError(error)) return CORRUPT_MEMBER_ERROR;
  return error instanceof GrpcError ? error : null;
}

/** The error for HTTP status 505, with which RaftKV answers a gRPC call that a proxy has downgraded to HTTP/1. */
export const HTTP2_REQUIRED_ERROR: GrpcError = new GrpcError(
  STATUS.unavailable,
  "a proxy forwards gRPC calls as HTTP/1, but they need HTTP/2: configure it to forward TCP or HTTP/2",
);

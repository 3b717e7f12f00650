/** How gRPC calls end (https://grpc.io/docs/guides/status-codes). */
import type { HeaderField } from "./http2/hpack/header-table.ts";

export const STATUS = {
  ok: 0,
  cancelled: 1,
  unknown: 2,
  invalidArgument: 3,
  deadlineExceeded: 4,
  notFound: 5,
  alreadyExists: 6,
  permissionDenied: 7,
  resourceExhausted: 8,
  failedPrecondition: 9,
  aborted: 10,
  outOfRange: 11,
  unimplemented: 12,
  internal: 13,
  unavailable: 14,
  dataLoss: 15,
  unauthenticated: 16,
} as const;

/** The trailer with the reason of a GrpcError. */
export const REASON_TRAILER = "error-reason";

/**
 * A server may apply a write, and then fail to build the response because data is lost. Clients would read DATA_LOSS as
 * "not applied". So the call fails with UNAVAILABLE, and this trailer gives the real cause.
 */
export const DATA_LOSS_TRAILER = "error-data-loss";

/** The error of a failed gRPC call. A handler throws it to send a specific status and message to the client. */
export class GrpcError extends Error {
  override readonly name = "GrpcError";
  /** One of `STATUS`. */
  readonly status: number;
  /** Additional trailers that accompany the status. */
  readonly trailers: readonly HeaderField[];
  /** A machine-readable cause that is more specific than the status, or "" if there is none. */
  readonly reason: string;

  constructor(status: number, message: string, trailers: readonly HeaderField[] = [], reason = "") {
    super(message);
    this.status = status;
    this.trailers = trailers;
    this.reason = reason;
  }
}

/** A status that the server has sent. A timeout or a lost connection can have the same status, but is a plain GrpcError. */
export class StatusFromServer extends GrpcError {}

/** Returns the error of a call that had no effect, and may succeed when the server has less to do. */
export function overloadedError(message: string): GrpcError {
  return new GrpcError(STATUS.resourceExhausted, message, [], "overloaded");
}

/**
 * Status messages are cut to this many characters: they may quote a long argument, and clients disconnect on oversized
 * headers.
 */
const MAX_STATUS_MESSAGE_LENGTH = 1024;

/** Encodes a status message for a header: printable ASCII except "%" stays, other UTF-8 bytes become %XX. */
export function encodeStatusMessage(message: string): string {
  const isShort = message.length <= MAX_STATUS_MESSAGE_LENGTH;
  const text = isShort ? message : `${message.slice(0, MAX_STATUS_MESSAGE_LENGTH)}...`;
  return text.toWellFormed().replaceAll(/[^ -$&-~]+/g, encodeURIComponent);
}

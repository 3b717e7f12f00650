/** How each kind of RaftKvError crosses the wire: in the `Code` of a reply of raft.proto, or as the status of a call. */
import type { ErrorCode } from "../../base/errors.ts";
import { STATUS, type GrpcError } from "../grpc/status.ts";
import { errorReasonFromMessage } from "./error-texts.ts";
import type { ErrorReason } from "./etcd-errors.ts";
import type { WireCode } from "./wire.ts";

type GrpcStatusName = keyof typeof STATUS;

interface ErrorWireMapping {
  /**
   * The `Code` that represents the error in a raft.proto reply. If several errors share a `Code`, the receiver assumes
   * the first one in `ERROR_WIRE_MAPPINGS`.
   */
  readonly replyCode: Exclude<WireCode, "OK">;
  readonly status: GrpcStatusName;
  /**
   * The gRPC statuses that a client maps to this error code. gRPC itself can produce some of them, even after the call
   * has taken effect.
   */
  readonly inferredFromStatuses?: readonly GrpcStatusName[];
  /** The reason trailer that distinguishes this error code from others with the same gRPC status. */
  readonly reason?: ErrorReason;
}

export const ERROR_WIRE_MAPPINGS: Readonly<Record<ErrorCode, ErrorWireMapping>> = {
  invalidArgument: {
    replyCode: "INVALID_ARGUMENT",
    status: "invalidArgument",
    inferredFromStatuses: ["invalidArgument", "outOfRange", "resourceExhausted"],
  },
  notLeader: { replyCode: "NOT_LEADER", status: "failedPrecondition" },
  overloaded: { replyCode: "OVERLOADED", status: "resourceExhausted", reason: "overloaded" },
  unknownOutcome: {
    replyCode: "UNKNOWN_OUTCOME",
    status: "deadlineExceeded",
    inferredFromStatuses: ["deadlineExceeded", "unavailable", "cancelled"],
  },
  // A server answers every call with UNAUTHENTICATED if it has refused the connection, for example for a bad
  // certificate. The call was not processed, so a client reads that status as "unavailable".
  unavailable: { replyCode: "UNAVAILABLE", status: "unavailable", inferredFromStatuses: ["unauthenticated"] },
  diskFull: { replyCode: "UNAVAILABLE", status: "unavailable", reason: "noSpace" },
  noCluster: { replyCode: "NO_CLUSTER", status: "failedPrecondition" },
  permissionDenied: {
    replyCode: "PERMISSION_DENIED",
    status: "permissionDenied",
    inferredFromStatuses: ["permissionDenied"],
    reason: "invalidToken",
  },
  failedPrecondition: {
    replyCode: "FAILED_PRECONDITION",
    status: "failedPrecondition",
    inferredFromStatuses: ["failedPrecondition", "notFound", "unimplemented"],
  },
  internal: { replyCode: "INTERNAL", status: "internal" },
  corruption: { replyCode: "INTERNAL", status: "internal" },
  io: { replyCode: "INTERNAL", status: "internal" },
};

function findErrorCode(has: (row: ErrorWireMapping) => boolean): ErrorCode | undefined {
  return (Object.keys(ERROR_WIRE_MAPPINGS) as ErrorCode[]).find((code) => has(ERROR_WIRE_MAPPINGS[code]));
}

export function errorCodeFromWire(code: WireCode): ErrorCode {
  return findErrorCode(({ replyCode }) => replyCode === code) ?? "internal";
}

export function errorCodeOfStatus(status: number, reason: string | null): ErrorCode {
  if (reason === "diskFull") return reason;
  return (
    findErrorCode((row) => row.reason === reason) ??
    findErrorCode(({ inferredFromStatuses = [] }) =>
      inferredFromStatuses.some((name) => STATUS[name] === status),
    ) ??
    "internal"
  );
}

/** Returns the error's reason. Returns null if the transport produced the error, rather than a handler. */
export function reasonOf({ reason, message }: Pick<GrpcError, "reason" | "message">): ErrorReason | null {
  return reason === "" ? errorReasonFromMessage(message) : (reason as ErrorReason);
}

/** How each kind of RaftKvError crosses the wire: in the `Code` of a reply of raft.proto, or as the status of a call. */
import type { ErrorCode } from "../../base/errors.ts";
import { STATUS, type GrpcError } from "../grpc/status.ts";
import { errorReasonFromMessage } from "../legacy/error-texts.ts";
import type { ErrorReason } from "./etcd-errors.ts";
import type { WireCode } from "./wire.ts";

type GrpcStatusName = keyof typeof STATUS;

interface ErrorWireMapping {
  /**
   * The `Code` that represents the error in a raft.proto reply. If several errors share a `Code`, the receiver assumes
   * the first one in `ERROR_WIRE_MAPPINGS`.
   */
  readonly wire: Exclude<WireCode, "OK">;
  readonly status: GrpcStatusName;
  /**
   * The gRPC statuses that a client maps to this error code. gRPC itself can produce some of them, even after the call
   * has taken effect.
   */
  readonly readFrom?: readonly GrpcStatusName[];
  /** The reason trailer that distinguishes this error code from others with the same gRPC status. */
  readonly reason?: ErrorReason;
}

export const ERROR_WIRE_MAPPINGS: Readonly<Record<ErrorCode, ErrorWireMapping>> = {
  invalidArgument: {
    wire: "INVALID_ARGUMENT",
    status: "invalidArgument",
    readFrom: ["invalidArgument", "outOfRange", "resourceExhausted"],
  },
  notLeader: { wire: "NOT_LEADER", status: "failedPrecondition" },
  overloaded: { wire: "OVERLOADED", status: "resourceExhausted", reason: "overloaded" },
  unknownOutcome: {
    wire: "UNKNOWN_OUTCOME",
    status: "deadlineExceeded",
    readFrom: ["deadlineExceeded", "unavailable", "cancelled"],
  },
  // A server answers every call with UNAUTHENTICATED if it has refused the connection, for example for a bad
  // certificate. The call was not processed, so a client reads that status as "unavailable".
  unavailable: { wire: "UNAVAILABLE", status: "unavailable", readFrom: ["unauthenticated"] },
  diskFull: { wire: "UNAVAILABLE", status: "unavailable", reason: "noSpace" },
  noCluster: { wire: "NO_CLUSTER", status: "failedPrecondition" },
  permissionDenied: {
    wire: "PERMISSION_DENIED",
    status: "permissionDenied",
    readFrom: ["permissionDenied"],
    reason: "invalidToken",
  },
  failedPrecondition: {
    wire: "FAILED_PRECONDITION",
    status: "failedPrecondition",
    readFrom: ["failedPrecondition", "notFound", "unimplemented"],
  },
  internal: { wire: "INTERNAL", status: "internal" },
  corruption: { wire: "INTERNAL", status: "internal" },
  io: { wire: "INTERNAL", status: "internal" },
};

function findErrorCode(has: (row: ErrorWireMapping) => boolean): ErrorCode | undefined {
  return (Object.keys(ERROR_WIRE_MAPPINGS) as ErrorCode[]).find((code) => has(ERROR_WIRE_MAPPINGS[code]));
}

export function errorCodeFromWire(code: WireCode): ErrorCode {
  return findErrorCode(({ wire }) => wire === code) ?? "internal";
}

export function errorCodeOfStatus(status: number, reason: string | null): ErrorCode {
  if (reason === "diskFull") return reason;
  return (
    findErrorCode((row) => row.reason === reason) ??
    findErrorCode(({ readFrom = [] }) => readFrom.some((name) => STATUS[name] === status)) ??
    "internal"
  );
}

/** Returns the error's reason. Returns null if the transport produced the error, rather than a handler. */
export function reasonOf({ reason, message }: Pick<GrpcError, "reason" | "message">): ErrorReason | null {
  return reason === "" ? errorReasonFromMessage(message) : (reason as ErrorReason);
}

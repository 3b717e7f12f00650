/** Classifies failed attempts for all clients: the error code, whether a write took effect, and what may make a retry succeed. */
import type { ServiceError } from "@grpc/grpc-js";
import { GrpcError, REASON_TRAILER, STATUS } from "../../net/grpc/status.ts";
import { reasonOf } from "../../net/wire/error-codes.ts";
import type { ErrorReason } from "../../net/wire/etcd-errors.ts";
import type { KvErrorCode } from "./errors.ts";
import { errorNameOf, type ErrorName } from "./error-names.ts";
import { isAlertAboutCertificate } from "./tls-problem.ts";

/** The status of a failed attempt, in a form that is the same for all transports. */
export interface ErrorStatus {
  /** The gRPC status code. */
  readonly status: number;
  readonly reason: ErrorReason | null;
  readonly name: ErrorName | null;
}

export interface ErrorClassification {
  readonly code: KvErrorCode;
  /**
   * Whether a failed write took effect:
   * - "none": this attempt did not, but an earlier attempt may have.
   * - "noneEver": no attempt did, because the state machine refused the write.
   * - "unknown": this attempt may have.
   * - "unknownEver": the cluster has lost the result, so even a retry cannot tell.
   */
  readonly writeEffect: "none" | "noneEver" | "unknown" | "unknownEver";
  /** What may make a retry succeed, or null if a retry is pointless. */
  readonly remedy: "otherMember" | "waiting" | "login" | null;
}

type ClassificationTuple = readonly [
  ErrorClassification["code"],
  ErrorClassification["writeEffect"],
  ErrorClassification["remedy"],
];

const CLASSIFICATION_BY_ERROR_NAME: ReadonlyMap<ErrorName | null, ClassificationTuple> = new Map<
  ErrorName,
  ClassificationTuple
>([
  ["noLeader", ["unavailable", "none", "otherMember"]],
  ["learner", ["unavailable", "none", "otherMember"]],
  ["compacted", ["compacted", "noneEver", null]],
  ["historyCompacted", ["compacted", "none", null]],
  ["leaseNotFound", ["leaseExpired", "noneEver", null]],
  ["wrongPassword", ["unauthenticated", "none", null]],
  ["passwordless", ["unauthenticated", "none", null]],
  ["noUser", ["unauthenticated", "none", "login"]],
  ["invalidToken", ["unauthenticated", "none", "login"]],
  ["oldToken", ["unauthenticated", "none", "login"]],
  ["denied", ["permissionDenied", "none", null]],
]);

const CLASSIFICATION_BY_ERROR_REASON: ReadonlyMap<ErrorReason | null, ClassificationTuple> = new Map<
  ErrorReason,
  ClassificationTuple
>([
  ["damaged", ["unavailable", "unknown", "otherMember"]],
  ["answerLost", ["unavailable", "unknownEver", "otherMember"]],
  ["noUser", ["unauthenticated", "none", "login"]],
  ["invalidToken", ["unauthenticated", "none", "login"]],
  ["overloaded", ["overloaded", "none", "waiting"]],
]);

/** The statuses which prove that the server refused the call. After any other status, the call may have been served. */
const REFUSAL_CODE_BY_GRPC_STATUS: Readonly<Record<number, KvErrorCode>> = {
  [STATUS.invalidArgument]: "invalidArgument",
  [STATUS.outOfRange]: "invalidArgument",
  [STATUS.notFound]: "failedPrecondition",
  [STATUS.failedPrecondition]: "failedPrecondition",
  [STATUS.permissionDenied]: "permissionDenied",
  [STATUS.unauthenticated]: "unauthenticated",
  [STATUS.unimplemented]: "unsupported",
};

/**
 * Classifies a failed attempt. The same error can mean "the write had no effect" from RaftKV, but "the write may still
 * commit" from etcd. So pass false for `isRaftKv` if the kind of server is unknown.
 */
export function classifyErrorStatus(
  errorStatus: ErrorStatus,
  isRaftKv: boolean = false,
): ErrorClassification {
  const [code, effect, remedy] =
    CLASSIFICATION_BY_ERROR_NAME.get(errorStatus.name) ??
    CLASSIFICATION_BY_ERROR_REASON.get(errorStatus.reason) ??
    classifyByStatusCode(errorStatus, isRaftKv);
  return { code, writeEffect: effect, remedy };
}

function classifyByStatusCode({ status, reason }: ErrorStatus, isRaftKv: boolean): ClassificationTuple {
  // The reason "notProposed" is derived from the message "context deadline exceeded". RaftKV sends that message only
  // for writes that it never proposed. etcd and its proxy also send it for proposed writes, which may still commit.
  if (reason === "notProposed" && isRaftKv) return ["unavailable", "none", "otherMember"];
  const refusal = REFUSAL_CODE_BY_GRPC_STATUS[status];
  if (refusal !== undefined) return [refusal, reason === "verdict" ? "noneEver" : "none", null];
  if (status === STATUS.dataLoss) return ["dataLoss", "unknown", null];
  if (status !== STATUS.resourceExhausted) return ["unavailable", "unknown", "otherMember"];
  // The server is out of space. RaftKV refuses the write, but etcd may apply a write that exceeds its quota and still
  // report the error.
  if (reason !== null) return ["noSpace", isRaftKv ? "none" : "unknown", null];
  // RESOURCE_EXHAUSTED can mean an oversized request, an oversized response or a reset connection, so the write's
  // effect is unknown.
  return ["invalidArgument", "unknown", null];
}

/**
 * Returns whether the server refused the call because the client certificate is missing or not accepted. Logging in
 * cannot fix that.
 */
export function isCertificateRefusal(errorStatus: ErrorStatus): boolean {
  return errorStatus.status === STATUS.unauthenticated && classifyErrorStatus(errorStatus).remedy === null;
}

/**
 * Returns the kind of outage that made a call fail, or null if the error is not an outage. "cluster" means that a
 * member was reached, but reported that it cannot serve the call.
 */
export function classifyOutage({ status, reason }: ErrorStatus): "timeout" | "connection" | "cluster" | null {
  if (status === STATUS.cancelled || status === STATUS.deadlineExceeded || reason === "notProposed")
    return "timeout";
  if (status !== STATUS.unavailable) return null;
  return reason === null || reason === "damaged" ? "connection" : "cluster";
}

/**
 * Returns whether a failed write may have taken effect. The server counts as RaftKV if the error has a reason trailer,
 * which etcd never sends.
 */
export function mayHaveApplied(error: ServiceError): boolean {
  const { writeEffect } = classifyErrorStatus(
    errorStatusOf(error),
    error.metadata.get(REASON_TRAILER).length > 0,
  );
  return writeEffect === "unknown" || writeEffect === "unknownEver";
}

/** Extracts the status from an error of RaftKV's gRPC client or of grpc-js. */
export function errorStatusOf(error: GrpcError | ServiceError): ErrorStatus {
  if (error instanceof GrpcError)
    return { status: error.status, reason: reasonOf(error), name: errorNameOf(error.message) };
  const { code: status, details: message, metadata } = error;
  const reason = String(metadata.get(REASON_TRAILER)[0] ?? "");
  return { status, reason: reasonOf({ reason, message }), name: errorNameOf(message) };
}

/**
 * Finds the gRPC status in an error's chain of causes, or returns null. Also returns null for an "unknownOutcome"
 * error: its status describes only the last attempt, and an earlier attempt may have taken effect.
 */
export function findErrorStatus(error: unknown): ErrorStatus | null {
  if (!(error instanceof Error) || ("code" in error && error.code === "unknownOutcome")) return null;
  if (error instanceof GrpcError) return errorStatusOf(error);
  return "metadata" in error ? errorStatusOf(error as ServiceError) : findErrorStatus(error.cause);
}

/** Returns whether an error, or one of its causes, says that a server has refused the client's certificate or its absence. */
export function isCausedByCertificateRefusal(error: unknown): boolean {
  if (!(error instanceof Error)) return false;
  const status = findErrorStatus(error);
  if (status !== null) return isCertificateRefusal(status);
  return isAlertAboutCertificate(error) || isCausedByCertificateRefusal(error.cause);
}

export function classifyError(error: unknown): ErrorClassification | null {
  const ending = findErrorStatus(error);
  return ending && classifyErrorStatus(ending);
}

export function hasErrorName(error: unknown, ...names: readonly ErrorName[]): boolean {
  const name = findErrorStatus(error)?.name;
  return names.some((each) => each === name);
}

export function isCompacted(error: unknown): error is Error {
  return classifyError(error)?.code === "compacted";
}

/** Returns whether the server lacks the method, because it is etcd or an earlier release. */
export function isUnimplemented(error: unknown): boolean {
  return classifyError(error)?.code === "unsupported";
}

/** Returns whether the caller lacks permission. etcd reports "userNotFound" for a certificate whose name is not a user. */
export function isPermissionDenied(error: unknown): boolean {
  return classifyError(error)?.code === "permissionDenied" || hasErrorName(error, "userNotFound");
}

/** Classifies a server's reply to one attempt: final, safe to retry, or of unknown outcome. */
import { RaftKvError } from "../../base/errors.ts";
import type { CallEnd } from "../../net/grpc/client/client-call.ts";
import { STATUS, type GrpcError } from "../../net/grpc/status.ts";
import { reasonOf } from "../../net/wire/error-codes.ts";
import type { GenericResponse, WireCode } from "../../net/wire/wire.ts";
import { failedReply, OK_REPLY, type ReplyFromFrontend } from "./frontend-reply.ts";

export type AttemptOutcome =
  | { readonly kind: "answered"; readonly reply: ReplyFromFrontend }
  /**
   * The server did not respond, or responded that it cannot serve the call now. The call may be sent to another leader.
   * `mayHaveTakenEffect` is false only if this attempt was not applied and never will be. `reason` is the server's
   * explanation if it gave one, such as a full disk.
   */
  | { readonly kind: "unserved"; readonly mayHaveTakenEffect: boolean; readonly reason: string | null };

export const ATTEMPT_HAD_NO_EFFECT: AttemptOutcome = {
  kind: "unserved",
  mayHaveTakenEffect: false,
  reason: null,
};
export const ATTEMPT_OUTCOME_UNKNOWN: AttemptOutcome = {
  kind: "unserved",
  mayHaveTakenEffect: true,
  reason: null,
};

/** Classifies the reply to a write as final, safe to retry, or of unknown outcome. */
export function classifyPutReply(
  result: Pick<GenericResponse, "success" | "code" | "error"> | RaftKvError,
): AttemptOutcome {
  if (result instanceof RaftKvError) return errorOutcome(result);
  if (result.success) return { kind: "answered", reply: OK_REPLY };
  return refusalOutcome(result.code, result.error);
}

/**
 * Classifies the reply to a forwarded etcd call.
 *
 * A gRPC error that is not retried is returned in `reply.status`. In that case, `reply.code` does not mean success or
 * failure. It says whether an earlier attempt of the call may have taken effect:
 * - "OK": no, because the error is a verdict.
 * - "FAILED_PRECONDITION": yes. This attempt of a write failed, but an earlier attempt may have succeeded.
 */
export function forwardedCallOutcome(
  answer: Buffer | null,
  { error, isUnprocessed }: CallEnd,
): AttemptOutcome {
  if (answer !== null) return { kind: "answered", reply: { code: "OK", value: answer } };
  if (isUnprocessed) return ATTEMPT_HAD_NO_EFFECT;
  if (error === null || shouldRetryForwardedCall(error)) return ATTEMPT_OUTCOME_UNKNOWN;
  const code = isVerdict(error) ? "OK" : "FAILED_PRECONDITION";
  return { kind: "answered", reply: { code, status: error } };
}

/**
 * A verdict is the same for all attempts of a write, so it proves that none succeeded. After any other error, an earlier
 * attempt may still have succeeded.
 */
export function isVerdict(error: GrpcError): boolean {
  return reasonOf(error) === "verdict";
}

/** Returns whether a call that failed with this error should be retried. */
export function shouldRetryForwardedCall(error: GrpcError): boolean {
  const reason = reasonOf(error);
  // Retry after a damaged value, because another member has an intact copy.
  if (reason === "damaged") return true;
  return RETRYABLE_STATUSES.has(error.status) && reason !== "answerLost";
}

const RETRYABLE_STATUSES: ReadonlySet<number> = new Set([
  STATUS.unavailable,
  STATUS.deadlineExceeded,
  STATUS.cancelled,
]);

function errorOutcome(error: RaftKvError): AttemptOutcome {
  switch (error.code) {
    case "unavailable":
      return ATTEMPT_HAD_NO_EFFECT;
    case "invalidArgument":
      return { kind: "answered", reply: failedReply("INVALID_ARGUMENT", error.message) };
    case "failedPrecondition":
      return { kind: "answered", reply: failedReply("FAILED_PRECONDITION", error.message) };
    case "permissionDenied":
      return { kind: "answered", reply: failedReply("PERMISSION_DENIED", error.message) };
    default:
      return ATTEMPT_OUTCOME_UNKNOWN;
  }
}

function refusalOutcome(code: WireCode, error: string): AttemptOutcome {
  switch (code) {
    case "NOT_LEADER":
    case "NO_CLUSTER":
      return ATTEMPT_HAD_NO_EFFECT;
    case "UNAVAILABLE":
      return { kind: "unserved", mayHaveTakenEffect: false, reason: error };
    case "OVERLOADED":
    case "INVALID_ARGUMENT":
    case "FAILED_PRECONDITION":
    case "PERMISSION_DENIED":
      return { kind: "answered", reply: failedReply(code, error) };
    case "OK":
    case "UNKNOWN_OUTCOME":
    case "INTERNAL":
      return ATTEMPT_OUTCOME_UNKNOWN;
  }
}

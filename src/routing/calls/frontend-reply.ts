import { describeError, type RaftKvError } from "../../base/errors.ts";
import type { GrpcError } from "../../net/grpc/status.ts";
import { ERROR_WIRE_MAPPINGS } from "../../net/wire/error-codes.ts";
import type { WireCode, WireReply } from "../../net/wire/wire.ts";

export type ReplyFromFrontend = Partial<WireReply> & {
  /** The gRPC error that a server returned for a forwarded etcd call. */
  readonly status?: GrpcError;
};

export const OK_REPLY: ReplyFromFrontend = { wrongLeader: false, code: "OK" };

/** The codes that mean "no leader served the call". Clients of raft.proto expect wrongLeader=true with them. */
const CODES_REPORTED_AS_WRONG_LEADER: ReadonlySet<WireCode> = new Set([
  "NOT_LEADER",
  "UNKNOWN_OUTCOME",
  "UNAVAILABLE",
  "NO_CLUSTER",
]);

/** Returns the reply to a read, a write or a membership change that failed. `error` is a one-line message for the user. */
export function failedReply(code: WireCode, error: string): ReplyFromFrontend {
  return { wrongLeader: CODES_REPORTED_AS_WRONG_LEADER.has(code), error, code };
}

/** Returns the reply to a call that was refused before it was sent to any server. */
export function refusedReply(error: RaftKvError): ReplyFromFrontend {
  return failedReply(ERROR_WIRE_MAPPINGS[error.code].replyCode, describeError(error));
}

/**
 * Returns the error reply for a call that starts or stops servers. `wrongLeader` is false, because such a call does not
 * involve the leader.
 */
export function failedStartOrStopReply(error: RaftKvError): ReplyFromFrontend {
  return { wrongLeader: false, error: describeError(error), code: ERROR_WIRE_MAPPINGS[error.code].replyCode };
}

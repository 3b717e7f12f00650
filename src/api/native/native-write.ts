/**
 * The writes of raft.proto, which are routed like etcd writes. They report failures in the reply, never
 * as a gRPC status.
 */
import { callTimeLimitFromNow } from "../../base/deadline.ts";
import { RaftKvError } from "../../base/errors.ts";
import {
  failedReply,
  OK_REPLY,
  refusedReply,
  type ReplyFromFrontend,
} from "../../routing/calls/frontend-reply.ts";
import { RELAY_HEADER } from "../../routing/writes/call-ids.ts";
import { errorReplyForUnservedCall } from "../../routing/calls/leader-call.ts";
import type { Command } from "../../engine/kv/commands/command.ts";
import type { Node } from "../../engine/node/node.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import { reasonOf } from "../../net/wire/error-codes.ts";
import { userFacingErrorText } from "../../net/wire/etcd-errors.ts";
import type { GenericResponse } from "../../net/wire/wire.ts";
import type { AuthorizedWriteOutcome, StoreAccess } from "../calls/store-access.ts";
import type { CallContext } from "../rpc-server.ts";
import { notLeaderRefusal, refusalForPut } from "./refusal.ts";

export interface WriteContext {
  readonly node: Node;
  readonly access: StoreAccess;
  /** The timeout of a call without a deadline. */
  readonly requestTimeoutMs: number;
}

/**
 * Serves a write of the FrontEnd service, and forwards it to the leader if necessary. The request's `routed` field is
 * ignored, because this member assigns the retry ids that deduplicate forwarded writes.
 */
export function writeOrForwardToLeader(
  { access, requestTimeoutMs }: WriteContext,
  call: CallContext,
  parse: () => Command,
): Promise<ReplyFromFrontend> {
  return catchAsFrontendReply(() =>
    access
      .routeWrite(withDeadlineLeavingTimeToReply(call, requestTimeoutMs), { ...parse(), routed: null }, false)
      .then(replyForWriteOutcome),
  );
}

/**
 * Serves a write of the KeyValueStore service. Only the leader accepts it. Other members reply with an error that names
 * the leader, unless the call has RELAY_HEADER.
 */
export async function writeAsLeader(
  { node, access, requestTimeoutMs }: WriteContext,
  call: CallContext,
  parse: () => Command,
): Promise<Partial<GenericResponse>> {
  const leads = (): boolean => node.status().role === "leader";
  const needsLeadership = call.header(RELAY_HEADER) === null;
  const { code = "OK", error = "" } = await catchAsFrontendReply(() => {
    const command = parse();
    if (needsLeadership && !leads()) return replyForWriteOutcome({ kind: "timedOut", refusal: "notLeader" });
    return access
      .routeWrite(withDeadlineLeavingTimeToReply(call, requestTimeoutMs), command, needsLeadership)
      .then(replyForWriteOutcome);
  });
  if (code === "OK") return { success: true };
  // UNAVAILABLE means that nothing was written, so the client can safely be redirected to the leader.
  return code === "UNAVAILABLE" && needsLeadership && !leads()
    ? notLeaderRefusal(node.status().leaderId)
    : { code, error };
}

export function replyForWriteOutcome(outcome: AuthorizedWriteOutcome): ReplyFromFrontend {
  switch (outcome.kind) {
    case "unknown":
      return errorReplyForUnservedCall({
        kind: "unserved",
        mayHaveTakenEffect: true,
        reason: "this member has not applied the write in time",
      });
    case "timedOut": {
      if (outcome.refusal === "overloaded") return replyForWriteOutcome({ kind: "overloaded" });
      const why =
        outcome.refusal === "diskStalled" ? "the leader's disk hangs" : "no leader served the call in time";
      return errorReplyForUnservedCall({ kind: "unserved", mayHaveTakenEffect: false, reason: why });
    }
    case "overQuota":
      return failedReply("FAILED_PRECONDITION", outcome.error);
    case "diskFull":
      return failedReply(
        "UNAVAILABLE",
        "the disk of the leader or of this member is full; nothing was written",
      );
    default: {
      const refusal = refusalForPut(outcome);
      return refusal === null ? OK_REPLY : failedReply(refusal.code, refusal.error);
    }
  }
}

type CallWithDeadline = CallContext & { readonly remainingMs: number };

/** Returns a copy of `call` whose deadline is earlier, so that the client gets a reply instead of DEADLINE_EXCEEDED. */
export function withDeadlineLeavingTimeToReply(call: CallContext, timeoutMs: number): CallWithDeadline {
  const { timeoutMs: ms } = callTimeLimitFromNow(call.remainingMs, timeoutMs);
  return {
    connection: call.connection,
    header: (name) => call.header(name),
    remainingMs: ms,
    record: call.record,
    memory: call.memory,
  };
}

export async function catchAsFrontendReply<Reply>(
  serve: () => Reply | Promise<Reply>,
): Promise<Reply | ReplyFromFrontend> {
  try {
    return await serve();
  } catch (error) {
    if (error instanceof RaftKvError) return refusedReply(error);
    if (!(error instanceof GrpcError)) throw error;
    const why = userFacingErrorText(error.message, reasonOf(error));
    if (error.status === STATUS.dataLoss) return failedReply("FAILED_PRECONDITION", why);
    if (error.status === STATUS.permissionDenied || error.status === STATUS.unauthenticated) {
      return failedReply("PERMISSION_DENIED", why);
    }
    if (reasonOf(error) === "overloaded")
      return failedReply("OVERLOADED", `${why}: nothing was done, try again later`);
    if (error.status === STATUS.resourceExhausted || error.status === STATUS.failedPrecondition)
      return failedReply("FAILED_PRECONDITION", why);
    return failedReply(
      "UNAVAILABLE",
      `no leader served the call (${why}): nothing was done; see "raftkv status"`,
    );
  }
}

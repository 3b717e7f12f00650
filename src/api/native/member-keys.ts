/** Get, Put and PutMany of the FrontEnd service at a member. Failures are in the replies, never a gRPC status. */
import { RaftKvError } from "../../base/errors.ts";
import { budgetFromNow } from "../../base/deadline.ts";
import type { Limits } from "../../base/config/config.ts";
import type { Command, RoutedCall } from "../../engine/kv/commands/command.ts";
import type { ServerId } from "../../engine/raft/entry.ts";
import { parseRequestId } from "../../engine/kv/commands/write-ids.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import { parseKey, parsePut, parsePutMany } from "../../net/wire/arguments.ts";
import type { GenericResponse, GetKey, KeyValue, PutManyArgs } from "../../net/wire/wire.ts";
import { credentialsOf } from "../../auth/identity.ts";
import { reading } from "../../auth/rights.ts";
import type { PassOutcome } from "../../routing/pending-writes.ts";
import { putOutcome } from "../../client/attempt-outcome.ts";
import { unservedReply } from "../../client/leader-call.ts";
import type { ServerClient } from "../../client/server-clients.ts";
import { failedReply, OK_REPLY, refusedReply, type FrontendReply } from "../../client/frontend-reply.ts";
import type { StoreAccess } from "../etcd/store-access.ts";
import type { CallContext } from "../rpc-server.ts";
import type { KeyHandlers } from "./frontend-service.ts";
import { getValue, type ServiceContext } from "./key-value-service.ts";
import { putRefusal } from "./refusal.ts";

export interface KeysContext extends ServiceContext {
  readonly access: StoreAccess;
  /** The timeout of a call without a deadline. */
  readonly requestTimeoutMs: number;
}

/** Returns null for a server that is not a member. */
type ClientOf = (id: ServerId) => ServerClient | null;

export function memberKeys(context: KeysContext, clientOf: ClientOf): KeyHandlers {
  const writeWith =
    <Request extends KeyValue | PutManyArgs>(
      method: "Put" | "PutMany",
      parse: (request: Request, limits: Limits) => Command,
    ) =>
    (request: Request, call: CallContext): Promise<FrontendReply> =>
      replyTo(async () => {
        // As a frontend does, this member replaces any router ids of the client by its own.
        const command = { ...parse(request, context.limits), routed: null };
        const caller = answeredInTime(call, context.requestTimeoutMs);
        const outcome = await context.access.route(caller, command, (leaderId, ids) =>
          passOn(clientOf(leaderId), method, request, ids, caller),
        );
        return writeReply(outcome);
      });
  return {
    Get: (request, call) => replyTo(() => get(context, request, call)),
    Put: writeWith("Put", parsePut),
    PutMany: writeWith("PutMany", parsePutMany),
  };
}

function writeReply(outcome: Awaited<ReturnType<StoreAccess["route"]>>): FrontendReply {
  switch (outcome.kind) {
    case "unknown":
      return unservedReply({
        kind: "unserved",
        doubtful: true,
        why: "this member has not applied the write in time",
      });
    case "timedOut": {
      if (outcome.refusal === "overloaded") return writeReply({ kind: "overloaded" });
      const why =
        outcome.refusal === "diskStalled" ? "the leader's disk hangs" : "no leader served the call in time";
      return unservedReply({ kind: "unserved", doubtful: false, why });
    }
    case "diskFull":
      return failedReply(
        "UNAVAILABLE",
        "the disk of the leader or of this member is full; nothing was written",
      );
    case "refusedByOldLeader":
      return failedReply("FAILED_PRECONDITION", outcome.error.message);
    default: {
      const refusal = putRefusal(outcome);
      return refusal === null ? OK_REPLY : failedReply(refusal.code, refusal.error);
    }
  }
}

/** Sends a write to a leader of 08cada9, which accepts only the requests of clients. */
function passOn(
  leader: ServerClient | null,
  method: "Put" | "PutMany",
  request: KeyValue | PutManyArgs,
  { routerId, routerCall, pending }: RoutedCall,
  call: TimedCall,
): Promise<PassOutcome> {
  if (leader === null) return Promise.resolve("unseen");
  return new Promise((resolve) => {
    const settle = (result: GenericResponse | RaftKvError): void => {
      const outcome = putOutcome(result);
      if (outcome.kind === "unserved") return resolve(outcome.doubtful ? "lost" : "unseen");
      const { code, error = "" } = outcome.reply;
      if (code === "OVERLOADED") return resolve("unseen");
      resolve(code === "OK" ? "committed" : new GrpcError(STATUS.failedPrecondition, error));
    };
    const numbered = { ...request, routerId, routerCall, routerPending: pending };
    leader.send(method, numbered, call.remainingMs, settle, credentialsOf(call)(leader.address));
  });
}

async function get(context: KeysContext, request: GetKey, call: CallContext): Promise<FrontendReply> {
  const key = parseKey(request.key, context.limits);
  parseRequestId(request);
  if (request.consistency !== "LOCAL")
    await context.access.ready(answeredInTime(call, context.requestTimeoutMs), () => reading([key]));
  const {
    code = "OK",
    error = "",
    value = "",
    found = false,
  } = await getValue(context, { arg: request.key, consistency: "LOCAL" }, call);
  return code === "OK"
    ? { ...OK_REPLY, value: typeof value === "string" ? Buffer.from(value, "latin1") : value, found }
    : failedReply(code, error);
}

type TimedCall = CallContext & { readonly remainingMs: number };

/** Returns the call with an earlier deadline, so that the client gets a reply instead of DEADLINE_EXCEEDED. */
function answeredInTime(call: CallContext, timeoutMs: number): TimedCall {
  const { ms } = budgetFromNow(call.remainingMs, timeoutMs);
  return { connection: call.connection, header: (name) => call.header(name), remainingMs: ms };
}

async function replyTo(serve: () => Promise<FrontendReply>): Promise<FrontendReply> {
  try {
    return await serve();
  } catch (error) {
    if (error instanceof RaftKvError) return refusedReply(error);
    if (!(error instanceof GrpcError)) throw error;
    const why = error.message.replace(/^etcdserver: /, "");
    if (error.status === STATUS.permissionDenied || error.status === STATUS.unauthenticated) {
      return failedReply("PERMISSION_DENIED", why);
    }
    if (why === "too many requests")
      return failedReply("OVERLOADED", `${why}: nothing was done, try again later`);
    if (error.status === STATUS.resourceExhausted) return failedReply("FAILED_PRECONDITION", why);
    return failedReply(
      "UNAVAILABLE",
      `no leader served the call (${why}): nothing was done; see "raftkv status"`,
    );
  }
}

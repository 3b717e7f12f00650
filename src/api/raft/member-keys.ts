/** Get, Put and PutMany of the FrontEnd service at a member. Failures are in the replies, never a gRPC status. */
import { RaftKvError } from "../../base/errors.ts";
import { budgetFromNow } from "../../base/deadline.ts";
import { parseRequestId } from "../../engine/kv/write-ids.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import { parseKey, parsePut, parsePutMany } from "../../net/wire/arguments.ts";
import type { GetKey } from "../../net/wire/wire.ts";
import { reading } from "../../auth/rights.ts";
import { failedReply, OK_REPLY, refusedReply, type FrontendReply } from "../cluster/frontend-reply.ts";
import type { StoreAccess } from "../etcd/store-access.ts";
import type { CallContext } from "../rpc-server.ts";
import type { KeyHandlers } from "./frontend-service.ts";
import { getValue, put, type ServiceContext } from "./key-value-service.ts";

export interface KeysContext extends ServiceContext {
  readonly access: StoreAccess;
  /** The timeout of a call without a deadline. */
  readonly requestTimeoutMs: number;
}

export function memberKeys(context: KeysContext): KeyHandlers {
  const { limits, node, rights } = context;
  const write = async (parse: Parameters<typeof put>[2], call: CallContext) => {
    const { code = "OK", error = "" } = await put(node, rights, parse, call);
    return code === "OK" ? OK_REPLY : failedReply(code, error);
  };
  return {
    Get: (request, call) => replyTo(() => get(context, request, call)),
    Put: (request, call) => write(() => parsePut(request, limits), call),
    PutMany: (request, call) => write(() => parsePutMany(request, limits), call),
  };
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

/** Returns the call with an earlier deadline, so that the client gets a reply instead of DEADLINE_EXCEEDED. */
function answeredInTime(call: CallContext, timeoutMs: number): CallContext {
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
    return failedReply(
      "UNAVAILABLE",
      `no leader served the call (${why}): nothing was done; see "raftkv status"`,
    );
  }
}

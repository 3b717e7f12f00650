/**
 * Implements the FrontEnd service's Get, Put, PutMany and Delete on a member. They report failures in the reply
 * message instead of the gRPC status.
 */
import type { EtcdWriteCommand } from "../../engine/kv/commands/command.ts";
import { validateFrontendRetryIds, validateRequestId } from "../../engine/kv/commands/write-ids.ts";
import type { StateReader } from "../../engine/kv/state-reader.ts";
import { parseKey, parsePut, parsePutMany } from "../../net/wire/arguments.ts";
import { singleKeyDeleteOperation } from "../../net/requests/request-format.ts";
import type { GetKey } from "../../net/wire/wire.ts";
import { permissionsNeededToRead } from "../../auth/rights.ts";
import { failedReply, OK_REPLY, type ReplyFromFrontend } from "../../routing/calls/frontend-reply.ts";
import type { CallContext } from "../rpc-server.ts";
import type { KeyHandlers } from "./frontend-service.ts";
import { getValue, type NativeKeyValueServiceContext } from "./key-value-service.ts";
import {
  withDeadlineLeavingTimeToReply,
  catchAsFrontendReply,
  replyForWriteOutcome,
  writeOrForwardToLeader,
} from "./native-write.ts";
import { STANDBY_ERROR_TEXT } from "../../net/wire/etcd-errors.ts";

interface MemberKeysContext extends NativeKeyValueServiceContext {
  readonly machine: StateReader;
}

export function createMemberKeyHandlers(context: MemberKeysContext): KeyHandlers {
  return {
    Get: (request, call) => catchAsFrontendReply(() => get(context, request, call)),
    Put: (request, call) => writeOrForwardToLeader(context, call, () => parsePut(request, context.limits)),
    PutMany: (request, call) =>
      writeOrForwardToLeader(context, call, () => parsePutMany(request, context.limits)),
    Delete: (request, call) => catchAsFrontendReply(() => deleteKey(context, request, call)),
  };
}

/** Unlike Put, it keeps the request's retry ids, because a frontend forwards a Delete to this method. */
async function deleteKey(
  { access, limits, requestTimeoutMs }: NativeKeyValueServiceContext,
  request: GetKey,
  call: CallContext,
): Promise<ReplyFromFrontend> {
  const command: EtcdWriteCommand = {
    kind: "operation",
    operation: singleKeyDeleteOperation(parseKey(request.key, limits)),
    request: validateRequestId(request),
    routed: validateFrontendRetryIds(request),
  };
  return replyForWriteOutcome(
    await access.routeWrite(withDeadlineLeavingTimeToReply(call, requestTimeoutMs), command, false),
  );
}

async function get(
  context: MemberKeysContext,
  request: GetKey,
  call: CallContext,
): Promise<ReplyFromFrontend> {
  const key = parseKey(request.key, context.limits);
  validateRequestId(request);
  if (request.consistency !== "LOCAL") {
    await context.access.prepareLinearizableRead(
      withDeadlineLeavingTimeToReply(call, context.requestTimeoutMs),
      () => permissionsNeededToRead([key]),
    );
    if (context.node.isStandby) return failedReply("FAILED_PRECONDITION", STANDBY_ERROR_TEXT);
  }
  let revision = 0;
  const readRevision = (): void => {
    revision = context.machine.store.get(key)?.modRevision ?? 0;
  };
  const {
    code = "OK",
    error = "",
    value = "",
    found = false,
  } = await getValue(context, { arg: request.key, consistency: "LOCAL" }, call, readRevision);
  return code === "OK"
    ? {
        ...OK_REPLY,
        value: typeof value === "string" ? Buffer.from(value, "latin1") : (value as Buffer),
        found,
        revision,
      }
    : failedReply(code, error);
}

/**
 * Routes the FrontEnd service's calls for keys. Get, List and Delete go to the same method at a member. Put and PutMany go
 * to KeyValueStore, because only that service reads the frontend's retry ids in every release.
 */
import { RaftKvError, raftKvErrorOrRethrow } from "../base/errors.ts";
import { requireDefined } from "../base/assert.ts";
import { encodeMessage } from "../base/protobuf/message-writer.ts";
import { validateRequestId } from "../engine/kv/commands/write-ids.ts";
import type { MethodDeclaration } from "../net/declaration.ts";
import type { ServerCall } from "../net/grpc/server/server-call.ts";
import type { FairScheduler } from "../net/grpc/server/turn-queue.ts";
import { createUnaryMethod } from "../net/grpc/server/unary-method.ts";
import { CURSOR_WITH_REVISION_HEADER, parseListQuery } from "../net/wire/list-query.ts";
import { RPC } from "../net/methods.ts";
import { errorOfStatus } from "../net/rpc-client.ts";
import { checkPut, checkPutManyAndCountBytes, parseKey } from "../net/wire/arguments.ts";
import { codecOfNativeMessage, services } from "../net/wire/definition.ts";
import type { ServedMethod } from "../api/calls/pipeline.ts";
import { schemaDecoder } from "../api/calls/request.ts";
import { sendReply } from "../api/calls/responses.ts";
import { responseSizeEstimator } from "../api/etcd/kv/answer-size.ts";
import { classifyPutReply } from "../routing/calls/attempt-outcome.ts";
import { refusedReply, type ReplyFromFrontend } from "../routing/calls/frontend-reply.ts";
import type { LeaderCallKind } from "../routing/calls/leader-call.ts";
import { relayAnswer } from "./answer-relay.ts";
import type { Router, UnaryRoute } from "./router.ts";
import type { CallEnd } from "../net/grpc/client/client-call.ts";
import type { Messages } from "../../proto/index.ts";
import type { GetKey } from "../net/wire/wire.ts";

/** The field numbers of the retry ids in the request of each write. */
const RETRY_ID_FIELDS = {
  Put: { routerId: 16, routerCall: 17, pending: 22 },
  PutMany: { routerId: 16, routerCall: 17, pending: 18 },
  Delete: { routerId: 17, routerCall: 18, pending: 19 },
};

export function nativeRoutes(router: Router, queue: FairScheduler): readonly ServedMethod[] {
  const { limits } = router.options;
  /** `check` refuses a bad argument even while there is no leader, by throwing RaftKvError. */
  const relayed = <Request>(
    rpc: MethodDeclaration<Request>,
    route: UnaryRoute,
    check: (request: Request) => unknown,
    kindOf: (request: Request) => LeaderCallKind = () => "write",
  ): ServedMethod => {
    const decode = schemaDecoder(rpc);
    const serve = (request: Buffer, call: ServerCall): void => {
      const decoded = decode(request) as Request;
      try {
        check(decoded);
      } catch (error) {
        return reply(call, refusedReply(raftKvErrorOrRethrow(error)));
      }
      void relayAnswer(router, { route, kind: kindOf(decoded), call, request }, (failure) =>
        reply(call, failure),
      );
    };
    return [rpc.path, createUnaryMethod(serve, queue, responseSizeEstimator(rpc))];
  };
  const checkGetKey = (request: GetKey): unknown => [
    parseKey(request.key, limits),
    validateRequestId(request),
  ];
  const { Get, List, Put, PutMany, Delete } = RPC.FrontEnd;
  const listRoute: UnaryRoute = {
    ...routeToSameMethod(List),
    classify: classifyList,
    metadataFor: () => [[CURSOR_WITH_REVISION_HEADER, "1"]],
  };
  return [
    relayed(Get, routeToSameMethod(Get), checkGetKey, kindOfRead),
    relayed(List, listRoute, parseListQuery, kindOfRead),
    relayed(Delete, { ...routeToSameMethod(Delete), withRetryIds: retryIdAppender("Delete") }, checkGetKey),
    relayed(Put, writeRoute("Put"), (put) => checkPut(put, limits)),
    relayed(PutMany, writeRoute("PutMany"), (batch) => checkPutManyAndCountBytes(batch, limits)),
  ];
}

function kindOfRead({ consistency }: Pick<GetKey, "consistency">): LeaderCallKind {
  return consistency === "LOCAL" ? "localRead" : "read";
}

function routeToSameMethod({ path }: Pick<MethodDeclaration, "path">): UnaryRoute {
  return { path, reportsErrorsInReply: true, classify: classifyReply };
}

function writeRoute(method: "Put" | "PutMany"): UnaryRoute {
  return {
    path: RPC.KeyValueStore[method].path,
    reportsErrorsInReply: true,
    classify: (answer, end, address) =>
      classifyPutReply(decodeOrError("raft.GenericResponse", answer, end, address)),
    withRetryIds: retryIdAppender(method),
  };
}

/** Appended fields override the client's, because protobuf uses a field's last occurrence. */
function retryIdAppender(method: keyof typeof RETRY_ID_FIELDS): NonNullable<UnaryRoute["withRetryIds"]> {
  const fields = RETRY_ID_FIELDS[method];
  return (request, { routerId, routerCall, pending }) =>
    Buffer.concat([
      request,
      encodeMessage([
        [fields.routerId, routerId],
        [fields.routerCall, routerCall],
        [fields.pending, pending],
      ]),
    ]);
}

/** A ListReply can be read as a Reply. A refusal is relayed unchanged, because it may have a cursor. */
const classifyList: UnaryRoute["classify"] = (answer, end, address) => {
  const outcome = classifyReply(answer, end, address);
  return outcome.kind === "answered" && answer !== null
    ? { kind: "answered", reply: { ...outcome.reply, value: answer } }
    : outcome;
};

const classifyReply: UnaryRoute["classify"] = (answer, end, address) => {
  const result = decodeOrError("raft.Reply", answer, end, address);
  if (result instanceof RaftKvError) return classifyPutReply(result);
  return answer !== null && result.code === "OK"
    ? { kind: "answered", reply: { code: "OK", value: answer } }
    : classifyPutReply({ ...result, success: false });
};

function decodeOrError<Name extends "raft.Reply" | "raft.GenericResponse">(
  name: Name,
  answer: Buffer | null,
  { error, isUnprocessed }: CallEnd,
  address: string,
): Messages[Name] | RaftKvError {
  if (answer === null)
    return errorOfStatus(address, requireDefined(error, "a call without answer has an error"), isUnprocessed);
  try {
    return codecOfNativeMessage(name).decode(answer);
  } catch (cause) {
    return new RaftKvError("unknownOutcome", `${address}: invalid response`, { cause });
  }
}

function reply(call: ServerCall, message: ReplyFromFrontend): void {
  sendReply(call, message, services.FrontEnd.Get.frameResponse);
}

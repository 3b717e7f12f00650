/** The service History of raft.proto. Like etcd's services, it fails with gRPC statuses. */
import { NO_NEEDS } from "../../auth/rights.ts";
import { RaftKvError } from "../../base/errors.ts";
import { changesPage } from "../../engine/kv/history/changes-page.ts";
import { momentOf } from "../../engine/kv/history/moment.ts";
import type { Steps } from "../../engine/kv/steps.ts";
import type { ServerCall } from "../../net/grpc/server/server-call.ts";
import type { AnswerSize } from "../../net/grpc/server/unary-method.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import { ERRORS } from "../../net/wire/error-codes.ts";
import { CHANGES, MOMENT, type HistoryRpc } from "../../net/wire/history-codec.ts";
import { MAY_BE_LARGE } from "../etcd/kv/answer-size.ts";
import { inSteps } from "../etcd/long-range.ts";
import { method, type EtcdContext, type EtcdMethod } from "../etcd/method.ts";

/** A client's "now" may be so much ahead of this member's clock. */
const CLOCK_SLACK_MS = 1000;

export function historyService(context: EtcdContext, timeOfDay: () => number): readonly EtcdMethod[] {
  const { machine, rights } = context;
  return [
    served(context, CHANGES, MAY_BE_LARGE, (query, call) =>
      changesPage(machine.store, query, rights.sightOf(call, query.range)),
    ),
    served(context, MOMENT, null, (query) => momentOf(machine.store, query, timeOfDay() + CLOCK_SLACK_MS)),
  ];
}

/** Returns a method that answers from the latest state of the store, in steps. */
export function served<Query, Answer>(
  context: EtcdContext,
  rpc: HistoryRpc<Query, Answer>,
  answerSize: AnswerSize | null,
  find: (query: Query, call: ServerCall) => Steps<Answer>,
): EtcdMethod {
  const { access, queue } = context;
  const serve = async (_: EtcdContext, request: Buffer, call: ServerCall): Promise<Buffer> => {
    try {
      const query = rpc.decodeQuery(request);
      return rpc.encodeAnswer(
        await access.whenReady(call, NO_NEEDS, () => inSteps(queue, call, find(query, call))),
      );
    } catch (error) {
      if (!(error instanceof RaftKvError) || error.code === "corruption") throw error;
      throw new GrpcError(STATUS[ERRORS[error.code].status], error.message);
    }
  };
  return [rpc.path, method(context, serve, answerSize)];
}

/** The service History of raft.proto. Like etcd's services, it fails with gRPC statuses. */
import { NO_NEEDS } from "../../auth/rights.ts";
import { changesPage } from "../../engine/kv/history/changes-page.ts";
import { momentOf } from "../../engine/kv/history/moment.ts";
import type { Steps } from "../../engine/kv/steps.ts";
import type { ServerCall } from "../../net/grpc/server/server-call.ts";
import type { AnswerSize } from "../../net/grpc/server/unary-method.ts";
import { CHANGES, MOMENT } from "../../net/wire/history-codec.ts";
import type { RpcCodec } from "../../net/wire/rpc-codec.ts";
import { MAY_BE_LARGE } from "../etcd/kv/answer-size.ts";
import { inSteps } from "../etcd/long-range.ts";
import type { EtcdContext, EtcdMethod } from "../etcd/method.ts";
import { codecMethod } from "./codec-method.ts";

/** A client's "now" may be so much ahead of this member's clock. */
const CLOCK_SLACK_MS = 1000;

export function historyService(context: EtcdContext, timeOfDay?: () => number): readonly EtcdMethod[] {
  const { machine, rights } = context;
  return [
    served(context, CHANGES, MAY_BE_LARGE, (query, call) =>
      changesPage(machine.store, query, rights.sightOf(call, query.range)),
    ),
    served(context, MOMENT, null, function* (query) {
      const moment = yield* momentOf(machine.store, query, (timeOfDay?.() ?? Infinity) + CLOCK_SLACK_MS);
      return "timeMs" in query && timeOfDay !== undefined ? { ...moment, clockMs: timeOfDay() } : moment;
    }),
  ];
}

/** Returns a method that answers from the latest state of the store, in steps. */
export function served<Query, Answer>(
  context: EtcdContext,
  rpc: RpcCodec<Query, Answer>,
  answerSize: AnswerSize | null,
  find: (query: Query, call: ServerCall) => Steps<Answer>,
): EtcdMethod {
  const { access, queue } = context;
  const answer = (query: Query, call: ServerCall): Promise<Answer> =>
    access.whenReady(call, NO_NEEDS, () => inSteps(queue, call, find(query, call)));
  return codecMethod(context, rpc, answer, answerSize);
}

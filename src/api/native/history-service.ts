/** Implements the History service of raft.proto. Like etcd's services, it reports failures as gRPC statuses. */
import { readChangesPage } from "../../engine/kv/history/changes-page.ts";
import { convertBetweenRevisionAndTime } from "../../engine/kv/history/revision-time.ts";
import type { Steps } from "../../engine/kv/steps.ts";
import type { ServerCall } from "../../net/grpc/server/server-call.ts";
import { runStepsOnQueue } from "../etcd/long-range.ts";
import type { EtcdContext } from "../etcd/context.ts";
import type { MethodDeclaration } from "../../net/declaration.ts";
import { RPC } from "../../net/methods.ts";
import { type ServedMethod, serveUnary } from "../calls/pipeline.ts";

/** A requested time may be this far in the future, because the client's clock may be ahead of this member's. */
const MAX_CLOCK_SKEW_MS = 1000;

export function historyService(context: EtcdContext, timeOfDay?: () => number): readonly ServedMethod[] {
  const { machine, authorizer } = context;
  return [
    serveStoreQuery(context, RPC.History.Changes, (query, call) =>
      readChangesPage(machine.store, query, authorizer.historyVisibilityOf(call, query.range)),
    ),
    serveStoreQuery(context, RPC.History.Moment, function* (query) {
      const moment = yield* convertBetweenRevisionAndTime(
        machine.store,
        query,
        (timeOfDay?.() ?? Infinity) + MAX_CLOCK_SKEW_MS,
      );
      return "timeMs" in query && timeOfDay !== undefined ? { ...moment, clockMs: timeOfDay() } : moment;
    }),
  ];
}

/**
 * Returns a unary method that answers by running `find` on the store. `find` runs in short steps, so that it does not
 * block the member.
 */
export function serveStoreQuery<Query>(
  context: EtcdContext,
  rpc: MethodDeclaration<Query>,
  find: (query: Query, call: ServerCall) => Steps<object>,
): ServedMethod {
  return serveUnary(context, rpc, (query, call) => runStepsOnQueue(context.queue, call, find(query, call)));
}

import { getValue, type NativeKeyValueServiceContext } from "../../api/native/key-value-service.ts";
import { defaultConfig } from "../../base/config/config.ts";
import type { FairScheduler } from "../../net/grpc/server/turn-queue.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import { RPC } from "../../net/methods.ts";
import { type ServedMethod, serveUnary } from "../../api/calls/pipeline.ts";

/**
 * Returns a handler for Get in RaftKV's own API. It calls `getValue`, which checks permissions itself and reports
 * errors inside the reply. The handler throws those errors as gRPC errors, which the simulated clients expect.
 */
export function createNativeGetHandler(
  parts: Pick<NativeKeyValueServiceContext, "node" | "authorizer" | "clock">,
  queue: FairScheduler,
): ServedMethod {
  const context = {
    ...parts,
    limits: defaultConfig().limits,
    peerPortRequiresTls: false,
    getValueLength: () => 0,
  };
  return serveUnary({ queue }, RPC.KeyValueStore.Get, async (request, call) => {
    const reply = await getValue(context, request, call);
    if (!reply.error) return reply;
    throw new GrpcError(
      reply.code === "PERMISSION_DENIED" ? STATUS.permissionDenied : STATUS.unavailable,
      reply.error,
    );
  });
}

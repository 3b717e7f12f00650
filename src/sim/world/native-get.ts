import { getValue, type ServiceContext } from "../../api/native/key-value-service.ts";
import { answer, type EtcdMethod } from "../../api/etcd/method.ts";
import { defined } from "../../base/assert.ts";
import { defaultConfig } from "../../base/config/config.ts";
import type { TurnQueue } from "../../net/grpc/server/turn-queue.ts";
import { unary } from "../../net/grpc/server/unary-method.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import { services } from "../../net/wire/definition.ts";
import type { StringArg } from "../../net/wire/wire.ts";

/** Returns the Get of raft.proto, which has its own check of rights. Its refusals become statuses, as the simulated clients expect. */
export function nativeGet(
  parts: Pick<ServiceContext, "node" | "rights" | "clock">,
  queue: TurnQueue,
): EtcdMethod {
  const rpc = defined(services.KeyValueStore["Get"], "raft.proto has Get");
  const context = { ...parts, limits: defaultConfig().limits, isEncrypted: false, valueLength: () => 0 };
  const method = unary((request, call) => {
    const response = getValue(context, rpc.requestDeserialize(request) as StringArg, call).then((reply) => {
      if (!reply.error) return rpc.responseSerialize(reply);
      throw new GrpcError(
        reply.code === "PERMISSION_DENIED" ? STATUS.permissionDenied : STATUS.unavailable,
        reply.error,
      );
    });
    void answer(call, response);
  }, queue);
  return ["/raft.KeyValueStore/Get", method];
}

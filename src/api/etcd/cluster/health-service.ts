/** gRPC's health service (grpc.health.v1). As in etcd, the only known service name is "", which means the whole server. */
import { bytesTag, type MessageCursor } from "../../../base/protobuf/message-cursor.ts";
import { encodeMessage } from "../../../base/protobuf/message-writer.ts";
import { frameMessage } from "../../../net/grpc/message.ts";
import { GrpcError, STATUS } from "../../../net/grpc/status.ts";
import type { ServerStream } from "../../../net/grpc/server/streaming-method.ts";
import type { FairScheduler } from "../../../net/grpc/server/turn-queue.ts";
import { RPC } from "../../../net/methods.ts";
import { type ServedMethod, serveStream, serveUnary } from "../../calls/pipeline.ts";
import { decodeWithinLimits } from "../../../net/requests/request-cursor.ts";

/** The protobuf field numbers in HealthCheckRequest and HealthCheckResponse (proto/grpc/health.proto). */
const SERVICE_FIELD = 1;
const STATUS_FIELD = 1;

/** Values of the enum ServingStatus. */
const SERVING = 1;
const NOT_SERVING = 2;
const SERVICE_UNKNOWN = 3;

/** How often the health status is polled while a Watch stream is open. */
const HEALTH_POLL_INTERVAL_MS = 500;

/** Resolves to whether the server is healthy. Must not reject. */
type HealthProbe = () => Promise<boolean>;

export function healthService(isServing: HealthProbe, queue: FairScheduler): readonly ServedMethod[] {
  const check = async (request: Buffer): Promise<Buffer> => {
    if (!decodeWithinLimits(request, hasEmptyServiceName))
      throw new GrpcError(STATUS.notFound, "unknown service");
    return encodeMessage([[STATUS_FIELD, (await isServing()) ? SERVING : NOT_SERVING]]);
  };
  return [serveUnary({ queue }, RPC.Health.Check, check), createHealthWatchMethod(isServing, queue)];
}

export function createHealthWatchMethod(isServing: HealthProbe, queue: FairScheduler): ServedMethod {
  const status = async (): Promise<number> => ((await isServing()) ? SERVING : NOT_SERVING);
  /** The status last sent on each stream. All streams share one poll timer. */
  const watchers = new Map<ServerStream, number>();
  let isPolling = false;
  const poll = async (): Promise<void> => {
    for (isPolling = true; watchers.size > 0;) {
      await new Promise<void>((resolve) => queue.clock.setTimer(HEALTH_POLL_INTERVAL_MS, resolve));
      const present = await status();
      for (const [stream, told] of watchers)
        if (told !== present && stream.call.isDrained) tell(stream, present);
    }
    isPolling = false;
  };
  const tell = (stream: ServerStream, present: number): void => {
    watchers.set(stream, present);
    stream.call.send(encodeHealthResponse(present));
  };
  const watch = async (request: Buffer, stream: ServerStream): Promise<void> => {
    if (decodeWithinLimits(request, hasEmptyServiceName)) tell(stream, await status());
    else stream.call.send(encodeHealthResponse(SERVICE_UNKNOWN));
    if (!isPolling) void poll();
    await stream.whenAborted();
    watchers.delete(stream);
  };
  return serveStream({ queue }, RPC.Health.Watch, watch);
}

function hasEmptyServiceName(request: MessageCursor): boolean {
  return !request.seekToTag(bytesTag(SERVICE_FIELD)) || request.readByteString() === "";
}

function encodeHealthResponse(status: number): Buffer {
  return frameMessage(encodeMessage([[STATUS_FIELD, status]]));
}

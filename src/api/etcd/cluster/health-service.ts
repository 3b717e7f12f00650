/** The health service of gRPC (grpc.health.v1). As in etcd, it knows one service: "", the whole server. */
import { bytesTag, type MessageCursor } from "../../../base/protobuf/message-cursor.ts";
import { encodeMessage } from "../../../base/protobuf/message-writer.ts";
import { frameMessage } from "../../../net/grpc/message.ts";
import { GrpcError, STATUS } from "../../../net/grpc/status.ts";
import { streaming, type ServerStream } from "../../../net/grpc/server/streaming-method.ts";
import type { TurnQueue } from "../../../net/grpc/server/turn-queue.ts";
import { unary } from "../../../net/grpc/server/unary-method.ts";
import { answer, decoded, type EtcdMethod } from "../method.ts";

/** The only fields of the request and the response. This service is gRPC's own, and not in proto/. */
const SERVICE_FIELD = 1;
const STATUS_FIELD = 1;

/** ServingStatus. */
const SERVING = 1;
const NOT_SERVING = 2;
const SERVICE_UNKNOWN = 3;

/** How often the status is looked at while anybody watches it. */
const POLL_MS = 500;

/** Must not reject. */
type IsServing = () => Promise<boolean>;

export function healthService(isServing: IsServing, queue: TurnQueue): readonly EtcdMethod[] {
  const check = async (request: Buffer): Promise<Buffer> => {
    if (!decoded(request, isWholeServer)) throw new GrpcError(STATUS.notFound, "unknown service");
    return encodeMessage([[STATUS_FIELD, (await isServing()) ? SERVING : NOT_SERVING]]);
  };
  return [
    ["/grpc.health.v1.Health/Check", unary((request, call) => void answer(call, check(request)), queue)],
    healthWatch(isServing, queue),
  ];
}

export function healthWatch(isServing: IsServing, queue: TurnQueue): EtcdMethod {
  const status = async (): Promise<number> => ((await isServing()) ? SERVING : NOT_SERVING);
  /** What each stream was told last. They share one timer. */
  const watchers = new Map<ServerStream, number>();
  let isPolling = false;
  const poll = async (): Promise<void> => {
    for (isPolling = true; watchers.size > 0;) {
      await new Promise<void>((resolve) => queue.clock.setTimer(POLL_MS, resolve));
      const present = await status();
      for (const [stream, told] of watchers)
        if (told !== present && stream.call.isDrained) tell(stream, present);
    }
    isPolling = false;
  };
  const tell = (stream: ServerStream, present: number): void => {
    watchers.set(stream, present);
    stream.call.send(responseOf(present));
  };
  const watch = async (stream: ServerStream): Promise<void> => {
    const { value: request } = await stream[Symbol.asyncIterator]().next();
    if (request === undefined) throw new GrpcError(STATUS.internal, "no request message");
    if (decoded(request, isWholeServer)) tell(stream, await status());
    else stream.call.send(responseOf(SERVICE_UNKNOWN));
    if (!isPolling) void poll();
    await stream.over();
    watchers.delete(stream);
  };
  return ["/grpc.health.v1.Health/Watch", streaming(watch, queue)];
}

function isWholeServer(request: MessageCursor): boolean {
  return !request.find(bytesTag(SERVICE_FIELD)) || request.byteString() === "";
}

function responseOf(status: number): Buffer {
  return frameMessage(encodeMessage([[STATUS_FIELD, status]]));
}

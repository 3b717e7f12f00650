import { afterEach, expect } from "bun:test";
import { healthService } from "../../../../src/api/etcd/cluster/health-service.ts";
import { encodeMessage } from "../../../../src/base/protobuf/message-writer.ts";
import { ClientStream } from "../../../../src/net/grpc/client/client-stream.ts";
import { frameMessage } from "../../../../src/net/grpc/message.ts";
import { STATUS } from "../../../../src/net/grpc/status.ts";
import { FairScheduler } from "../../../../src/net/grpc/server/turn-queue.ts";
import { call, closeAll, newClient, startServer } from "../../../net/grpc/serving.ts";
import { longTest } from "../../../long-test.ts";

afterEach(closeAll);

const [CHECK, WATCH] = ["/grpc.health.v1.Health/Check", "/grpc.health.v1.Health/Watch"];

longTest("the health service knows only the whole server, and Watch reports each change", async () => {
  let isServing = true;
  const { port } = await startServer(
    Object.fromEntries(healthService(async () => isServing, new FairScheduler())),
  );
  const client = newClient(port);
  const watch = (service: string): (() => Promise<number | undefined>) => {
    const stream = new ClientStream(client, WATCH, { timeoutMs: 20_000 });
    stream.call.send(frameMessage(encodeMessage([[1, service]])), true);
    const responses = stream[Symbol.asyncIterator]();
    return async () => (await responses.next()).value?.[1];
  };
  expect((await call(client, CHECK)).message).toBe("\x08\x01");
  expect((await call(client, CHECK, encodeMessage([[1, "other"]]))).error?.status).toBe(STATUS.notFound);
  expect(await watch("other")()).toBe(3);
  const next = watch("");
  expect(await next()).toBe(1);
  isServing = false;
  expect(await next()).toBe(2);
});

import { afterEach, expect, jest, test } from "bun:test";
import { acquireGatewayClient } from "../../../src/api/http/gateway-clients.ts";
import { createMemorySocketPair } from "../../../src/net/grpc/memory-socket.ts";
import { GrpcServer } from "../../../src/net/grpc/server/server.ts";
import { FairScheduler } from "../../../src/net/grpc/server/turn-queue.ts";
import type { ByteStream } from "../../../src/net/grpc/tcp-socket.ts";
import { call, ECHO, serverOptions } from "../../net/grpc/serving.ts";

afterEach(() => void jest.useRealTimers());

test("a closed client frees both ends of its connection without waiting for a timer", async () => {
  jest.useFakeTimers();
  const server = new GrpcServer(serverOptions());
  const sockets: ByteStream[] = [];
  const serve = (socket: ByteStream) => {
    sockets.push(socket);
    server.serve(socket);
  };
  const { server: origin } = createMemorySocketPair({});
  const { client, release } = acquireGatewayClient(origin, serve, new FairScheduler().clock);
  expect(await call(client, ECHO, "hi")).toMatchObject({ message: "hi" });
  release(false);
  for (let turn = 0; turn < 10; turn += 1) await new Promise(setImmediate);
  expect(sockets.map(({ destroyed }) => destroyed)).toEqual([true]);
});

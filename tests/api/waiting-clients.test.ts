/** The calls of clients use up the memory of a member. Its peers and frontends must still reach it. */
import { expect, test } from "bun:test";
import { RpcServer } from "../../src/api/rpc-server.ts";
import { GrpcClient } from "../../src/net/grpc/client/client.ts";
import { sendUnaryRequest } from "../../src/net/grpc/client/unary-call.ts";
import { MemoryBudget } from "../../src/net/grpc/http2/memory-budget.ts";
import { createMemorySocketPair } from "../../src/net/grpc/memory-socket.ts";
import { frameMessage } from "../../src/net/grpc/message.ts";
import { createUnaryMethod } from "../../src/net/grpc/server/unary-method.ts";
import { RPC } from "../../src/net/methods.ts";
import { members } from "../health/fake-members.ts";
import { waitFor } from "../harness/waiting.ts";

const CONNECTIONS = 100;
const CALLS_PER_CONNECTION = 16;

test.each([RPC.KeyValueStore.Status.path, RPC.KeyValueStore.Announce.path, RPC.Health.Check.path])(
  "I3: %s is served on a new connection while clients wait for memory",
  async (path) => {
    const memoryBudget = new MemoryBudget(32 * 1024 * 1024);
    const server = new RpcServer({ memoryBudget });
    server.addMethods([
      [RPC.KV.Put.path, createUnaryMethod(() => {}, server.queue)],
      [path, createUnaryMethod((_, call) => call.reply(Buffer.from("served")), server.queue)],
    ]);
    await using clients = new AsyncDisposableStack();
    clients.defer(() => server.close());
    const connect = () => {
      const pair = createMemorySocketPair({});
      server.serve(pair.server);
      const client = new GrpcClient("", { maxMessageBytes: Infinity, open: () => pair.client });
      clients.defer(() => client.close());
      return (method: string) =>
        new Promise((resolve) => {
          const request = frameMessage(Buffer.alloc(0));
          sendUnaryRequest(client, method, request, { timeoutMs: Infinity }, (answer) =>
            resolve(`${answer}`),
          );
        });
    };
    for (const send of Array.from({ length: CONNECTIONS }, connect))
      for (let n = 0; n < CALLS_PER_CONNECTION; n++) void send(RPC.KV.Put.path);
    await waitFor("a call that waits", () => memoryBudget.handlerMemorySemaphore.waitingReservationCount > 0);

    expect(await connect()(path)).toBe("served");
  },
);

test("I3: Status is answered while a client that does not read holds the memory for answers", async () => {
  const memoryBudget = new MemoryBudget(32 * 1024 * 1024);
  const server = new RpcServer({ memoryBudget });
  const status = members({})[0]?.server;
  server.addService("KeyValueStore", { Status: async () => status as never });
  const pair = createMemorySocketPair({});
  server.serve(pair.server);
  const client = new GrpcClient("", { maxMessageBytes: Infinity, open: () => pair.client });
  await using stack = new AsyncDisposableStack();
  stack.defer(() => server.close());
  stack.defer(() => client.close());
  const stream = { sentDataFrameCount: 0, unsentBytes: 0, isBlockedByPeer: false, abortUnread() {} };
  const size = { keptBytes: memoryBudget.maxBytes, chunkBytes: 0 };
  for (const isLarge of [false, true])
    memoryBudget.openAccount(() => {}).gate.takeSlot(stream, size, () => {}, isLarge);

  const answer = await new Promise((resolve) => {
    const request = frameMessage(Buffer.alloc(0));
    sendUnaryRequest(client, RPC.KeyValueStore.Status.path, request, { timeoutMs: Infinity }, resolve);
  });

  expect(answer).toBeInstanceOf(Buffer);
  expect(memoryBudget.gate.grantedSlots.size).toBe(2);
});

/** A server that stops answers the calls that its clients have sent. */
import { afterEach, expect, test } from "bun:test";
import { jsonGateway } from "../../../../src/api/http/json-gateway.ts";
import { ClientStream } from "../../../../src/net/grpc/client/client-stream.ts";
import { ERROR_CODE, FLAG, FRAME_TYPE } from "../../../../src/net/grpc/http2/frame.ts";
import { MAX_STREAM_ID } from "../../../../src/net/grpc/http2/stream-table.ts";
import { frameMessage } from "../../../../src/net/grpc/message.ts";
import type { ServerCall } from "../../../../src/net/grpc/server/server-call.ts";
import type { GrpcServer } from "../../../../src/net/grpc/server/server.ts";
import { createUnaryMethod } from "../../../../src/net/grpc/server/unary-method.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { expectReset, rawClient, requestFields } from "../raw-peer.ts";
import { call, CHAT, closeAll, ECHO, newClient, startServer } from "../serving.ts";

afterEach(closeAll);

const PUT = "/etcdserverpb.KV/Put";
const NO_BYTES = Buffer.alloc(0);

test("calls are accepted until the client has seen GOAWAY", async () => {
  const { port, server } = await startServer();
  const peer = rawClient(port);
  peer.headers(1, requestFields(CHAT));
  peer.call(3, ECHO);
  peer.flush();
  await waitFor("the first answer", () => peer.headersOf(3)["grpc-status"] === "0");
  const drained = server.drain(50_000, 50_000);
  await waitFor("a PING", () => peer.received.some(({ type }) => type === FRAME_TYPE.ping));
  peer.call(5, ECHO);
  peer.out.appendFrame(FRAME_TYPE.ping, FLAG.ack, 0, Buffer.alloc(8));
  peer.call(7, ECHO);
  peer.flush();
  await expectReset(peer, 7, ERROR_CODE.refusedStream);
  const goAways = peer.received.filter(({ type }) => type === FRAME_TYPE.goAway);
  expect(goAways.map(({ payload }) => payload.readUInt32BE(0))).toEqual([MAX_STREAM_ID, 5]);
  expect(peer.headersOf(5)["grpc-status"]).toBe("0");
  peer.data(1, NO_BYTES, true);
  peer.flush();
  await drained;
});

test("a drain waits for unary calls but not for streams, and other servers are still served", async () => {
  const puts: ServerCall[] = [];
  const { port, server } = await startServer(
    { [PUT]: createUnaryMethod((_, each) => void puts.push(each)) },
    { isHighPriorityMethod: (path) => path === ECHO },
  );
  const [client, otherServer] = [newClient(port), newClient(port)];
  await call(otherServer, ECHO);
  new ClientStream(client, CHAT, { timeoutMs: Infinity }).call.send(frameMessage(NO_BYTES));
  const put = call(client, PUT);
  await waitFor("the put has arrived", () => puts.length === 1);
  const drained = server.drain(0, Infinity);
  expect((await call(otherServer, ECHO, "entries")).message).toBe("entries");
  expect(Bun.peek.status(drained)).toBe("pending");
  puts[0]?.reply(NO_BYTES);
  await drained;
  expect((await put).error).toBeNull();
});

test("a JSON request that has arrived before the drain is answered", async () => {
  const gateway = jsonGateway((connection) => server.serve(connection));
  const { port, server }: { port: number; server: GrpcServer } = await startServer(
    { [PUT]: createUnaryMethod((_, each) => each.reply(NO_BYTES)) },
    {
      http: (request) => {
        void server.drain(50_000, 50_000);
        return gateway(request);
      },
    },
  );
  const response = await fetch(`http://127.0.0.1:${port}/v3/kv/put`, { method: "POST", body: "{}" });
  expect([response.status, response.headers.get("connection")]).toEqual([200, "close"]);
});

import { afterEach, expect, jest, test } from "bun:test";
import { jsonGateway } from "../../../src/api/http/json-gateway.ts";
import { encodeMessage } from "../../../src/base/protobuf/message-writer.ts";
import { createMemorySocketPair } from "../../../src/net/grpc/memory-socket.ts";
import { frameMessage } from "../../../src/net/grpc/message.ts";
import type { ServerCall } from "../../../src/net/grpc/server/server-call.ts";
import { GrpcServer } from "../../../src/net/grpc/server/server.ts";
import { createUnaryMethod } from "../../../src/net/grpc/server/unary-method.ts";
import { errorReasonFromMessage } from "../../../src/net/wire/error-texts.ts";
import { serverOptions } from "../../net/grpc/serving.ts";

afterEach(() => void jest.useRealTimers());

const TIMEOUT_MS = 2000;

/** Sends a put with a deadline through the gateway, to a server whose handler is `serve`. Stops the clock. */
async function putWithDeadline(serve: (call: ServerCall) => void, onHangUp = (_listener: () => void) => {}) {
  jest.useFakeTimers();
  const put = createUnaryMethod((_, call) => serve(call));
  const server = new GrpcServer(serverOptions({ "/etcdserverpb.KV/Put": put }));
  const { server: connection } = createMemorySocketPair({});
  return jsonGateway((each) => server.serve(each))({
    method: "POST",
    target: "/v3/kv/put",
    headerNames: () => ["grpc-timeout"],
    header: (name) => (name === "grpc-timeout" ? `${TIMEOUT_MS}m` : null),
    body: Buffer.alloc(0),
    connection,
    responseEvents: connection,
    onHangUp,
    chargeMemory: () => {},
    abortUnread: () => {},
  });
}

test("a write that is unanswered at its deadline is not reported as never proposed", async () => {
  const arrival = Promise.withResolvers();
  const answer = putWithDeadline(arrival.resolve);
  await arrival.promise;
  jest.advanceTimersByTime(TIMEOUT_MS + 1);
  const response = await answer;
  const { message } = (await response.json()) as { message: string };
  expect([response.status, errorReasonFromMessage(message)]).toEqual([504, null]);
});

test("a call with a deadline is cancelled when its HTTP/1 client hangs up", async () => {
  const listeners: (() => void)[] = [];
  const arrival = Promise.withResolvers<ServerCall>();
  const answer = putWithDeadline(arrival.resolve, (listener) => void listeners.push(listener));
  await arrival.promise;
  for (const listener of listeners) listener();
  jest.advanceTimersByTime(TIMEOUT_MS + 1);
  expect((await answer).status).toBe(499);
});

test("a large response that began in time can be read after the deadline", async () => {
  const value = "x".repeat(3_000_000);
  const response = await putWithDeadline((call) => {
    call.send(frameMessage(encodeMessage([[2, encodeMessage([[5, value]])]])));
    call.end();
  });
  jest.advanceTimersByTime(TIMEOUT_MS + 1);
  expect(await response.json()).toEqual({ prev_kv: { value: btoa(value) } });
});

/** Calls wait at the gate of a real gRPC server, while the time of the rates stands still. */
import { expect, test } from "bun:test";
import { RateGate } from "../../../src/api/limits/rate-gate.ts";
import { MemberRateLimiter } from "../../../src/api/limits/rates.ts";
import { RpcServer } from "../../../src/api/rpc-server.ts";
import { DEFAULT_REQUEST_LIMITS } from "../../../src/net/requests/request-limits.ts";
import { waitUntil, deadlineIn } from "../../../src/base/deadline.ts";
import { encodeMessage } from "../../../src/base/protobuf/message-writer.ts";
import type { StateReader } from "../../../src/engine/kv/state-reader.ts";
import { GrpcClient } from "../../../src/net/grpc/client/client.ts";
import { createMemorySocketPair } from "../../../src/net/grpc/memory-socket.ts";
import { frameMessage } from "../../../src/net/grpc/message.ts";
import { sendUnaryRequest } from "../../../src/net/grpc/client/unary-call.ts";
import { createUnaryMethod } from "../../../src/net/grpc/server/unary-method.ts";
import { LimitViolationTracker } from "../../../src/api/limits/limit-tally.ts";
import { createLogger } from "../../../src/base/observability/logger.ts";
import { VirtualClock } from "../../engine/node/virtual-clock.ts";
import { METHODS, RPC } from "../../../src/net/methods.ts";
import { etcdError } from "../../../src/net/wire/etcd-errors.ts";
import { longTest } from "../../long-test.ts";

const PUT = "/etcdserverpb.KV/Put";
const TXN = "/etcdserverpb.KV/Txn";
const NATIVE_PUT = "/raft.FrontEnd/Put";

function putOf(key: string, valueBytes = 1): Buffer {
  return encodeMessage([
    [1, key],
    [2, "v".repeat(valueBytes)],
  ]);
}

async function gated() {
  const clock = new VirtualClock();
  const warnings: string[] = [];
  const caller = { user: "" };
  const log = { ...createLogger("test"), warn: (text: string) => void warnings.push(text) };
  const rates = new MemberRateLimiter({
    memberId: 0,
    clock,
    limitViolationTracker: new LimitViolationTracker(() => [], log, clock),
    broadcastUsage: () => {},
  });
  rates.setLimits([{ scope: "prefix", name: "/a/", writesPerSecond: 1, isDryRun: false }]);
  const gate = new RateGate({
    rateLimiter: rates,
    machine: {} as StateReader,
    requestLimits: DEFAULT_REQUEST_LIMITS,
    authorizer: {
      mayAccessKeys: (_, { operation }) => operation?.kind !== "put" || !operation.key.includes("denied"),
      historyVisibilityOf: () => ({ readableRanges: null, showsClientAddresses: false }),
      userOf: () => caller.user,
    },
    clock,
  });
  const server = new RpcServer({ gate });
  const method = createUnaryMethod((request, call) => {
    if (request.includes("token")) caller.user = "ann";
    if (request.includes("by status")) return call.fail(etcdError("permission denied"));
    if (request.includes("by reply")) call.record.replyError = "PERMISSION_DENIED";
    call.reply(Buffer.from("served"));
  }, server.queue);
  server.addMethods(METHODS.keys().map((path) => [path, method]));
  const connection = createMemorySocketPair({});
  server.serve(connection.server);
  const client = new GrpcClient("", { maxMessageBytes: Infinity, open: () => connection.client });
  const send = (path: string, request: Buffer, timeoutMs = Infinity): Promise<string> =>
    new Promise((resolve) => {
      sendUnaryRequest(client, path, frameMessage(request), { timeoutMs }, (answer, { error }) =>
        resolve(answer?.toString() ?? `${error?.message}`),
      );
    });
  const untilWaiting = async (count: number): Promise<void> =>
    expect(await waitUntil(deadlineIn(60_000), async () => gate.waitingCalls.size === count)).toBe(true);
  expect(await send(PUT, putOf("/a/first"))).toBe("served");
  return { clock, rates, gate, warnings, send, untilWaiting, [Symbol.dispose]: () => client.close() };
}

longTest("Q3: a call passes more waiting ones of its connection than there is room for", async () => {
  using port = await gated();
  const flood = Array.from({ length: 100 }, () => port.send(PUT, putOf("/a/k", 100_000)));
  await port.untilWaiting(100);
  expect(await port.send(PUT, putOf("/b/k", 100_000))).toBe("served");
  port.rates.setLimits([]);
  await port.clock.advance(0);
  expect(new Set(await Promise.all(flood))).toEqual(new Set(["served"]));
  expect(port.gate.queuedRequestBytes).toBe(0);
});

test.each([
  [PUT, putOf("/a/k")],
  [NATIVE_PUT, putOf("/a/k")],
  [TXN, encodeMessage([[3, encodeMessage([[2, putOf("/a/k")]])]])],
])("Q3: %s is refused 2 s before its deadline, with the name of the limit", async (path, request) => {
  using port = await gated();
  // Without a deadline, these wait for 200 s.
  for (let n = 0; n < 200; n++) void port.send(PUT, putOf("/a/k"));
  await port.untilWaiting(200);
  const answer = port.send(path, request, 100_000);
  await port.untilWaiting(201);
  await port.clock.advance(98_000);
  expect(await answer).toContain(
    'the limit of 1 writes per second for the prefix "/a/" has delayed the call until its deadline: nothing was written',
  );
});

test.each([
  [RPC.Election.Campaign.path, encodeMessage([[1, "/a/denied"]])],
  [RPC.Lock.Lock.path, encodeMessage([[1, "/a/denied"]])],
  [RPC.Election.Proclaim.path, encodeMessage([[1, encodeMessage([[2, "/a/denied/1"]])]])],
])("Q3: a denied %s reaches its handler without waiting for the rate", async (path, request) => {
  using port = await gated();
  expect(await port.send(path, request)).toBe("served");
});

test.each([
  ["are charged if they are served after all", "/a/denied at first", 11_000],
  ["cost nothing if their status is an error", "/a/denied by status", 1000],
  ["cost nothing if their reply is an error", "/a/denied by reply", 1000],
])("Q3: ten writes that seem to be denied %s", async (_, key, nextWaitsMs) => {
  using port = await gated();
  await Promise.all(Array.from({ length: 10 }, () => port.send(PUT, putOf(key))));
  const next = port.send(PUT, putOf("/a/k"));
  await port.untilWaiting(1);
  await port.clock.advance(nextWaitsMs - 500);
  expect(port.gate.waitingCalls.size).toBe(1);
  await port.clock.advance(500);
  expect(port.gate.waitingCalls.size).toBe(0);
  expect(await next).toBe("served");
});

test("Q3: a write whose token becomes valid on its way is charged to its user", async () => {
  using port = await gated();
  port.rates.setLimits([{ scope: "user", name: "ann", writesPerSecond: 1, isDryRun: false }]);
  expect(await port.send(PUT, putOf("/b/denied for its token"))).toBe("served");
  const next = port.send(PUT, putOf("/b/k"));
  expect(await Promise.race([next, port.untilWaiting(1).then(() => "waits")])).toBe("waits");
  await port.clock.advance(1000);
  expect(await next).toBe("served");
});

longTest(
  "Q3: the excess of a flood is refused, and neither another prefix nor a deletion waits behind it",
  async () => {
    using port = await gated();
    const flood = Array.from({ length: 90 }, () => port.send(PUT, putOf("/a/k", 1_000_000)));
    expect(await Promise.any(flood)).toContain(
      'for the prefix "/a/" has too many waiting calls: nothing was written',
    );
    expect(await port.send(PUT, putOf("/b/k", 30_000))).toBe("served");
    const waiting = port.gate.waitingCalls.size;
    const deletion = port.send(RPC.KV.DeleteRange.path, encodeMessage([[1, "/a/k"]]));
    await port.untilWaiting(waiting + 1);
    await port.clock.advance(0);
    expect(await deletion).toBe("served");
    expect(port.warnings).toEqual([
      "a limit is reached: calls are delayed",
      "a limit has too many waiting calls: further ones are refused",
    ]);
  },
);

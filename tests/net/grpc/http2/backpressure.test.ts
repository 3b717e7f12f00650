/** Clients that ask for more than a server can hold are slowed down, and get everything. */
import { afterEach, expect, jest, test } from "bun:test";
import { ClientStream } from "../../../../src/net/grpc/client/client-stream.ts";
import { ERROR_CODE, FRAME_TYPE } from "../../../../src/net/grpc/http2/frame.ts";
import { SETTING_ID } from "../../../../src/net/grpc/http2/settings.ts";
import { frameMessage, lengthPrefixOf } from "../../../../src/net/grpc/message.ts";
import type { GrpcMethodImplementation, ServerCall } from "../../../../src/net/grpc/server/server-call.ts";
import type { GrpcServer } from "../../../../src/net/grpc/server/server.ts";
import { GrpcError, STATUS } from "../../../../src/net/grpc/status.ts";
import { FairScheduler } from "../../../../src/net/grpc/server/turn-queue.ts";
import { sendUnaryRequest } from "../../../../src/net/grpc/client/unary-call.ts";
import { createUnaryMethod } from "../../../../src/net/grpc/server/unary-method.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { rawClient, requestFields } from "../raw-peer.ts";
import { call, CHAT, closeAll, ECHO, newClient, startServer } from "../serving.ts";
import { longTest } from "../../../long-test.ts";
import { MemoryBudget } from "../../../../src/net/grpc/http2/memory-budget.ts";

afterEach(() => {
  jest.useRealTimers();
  return closeAll();
});

const METHOD = "/test.Service/Method";
const MEBIBYTE = 1024 * 1024;
const PIECE = Buffer.alloc(MEBIBYTE / 4);

function succeed(each: ServerCall): void {
  each.send(frameMessage(Buffer.alloc(0)));
  each.end();
}

/** Answers with 1 MiB in four pieces. */
function longAnswer(piece: () => Buffer, release: () => void = () => {}): GrpcMethodImplementation {
  function* pieces(): Generator<Buffer> {
    for (let n = 0; n < 4; n += 1) yield piece();
  }
  return createUnaryMethod((_, each) => {
    each.sendChunked({ byteLength: MEBIBYTE, chunks: pieces(), release });
    each.end();
  }, new FairScheduler());
}

/** Makes all calls at once on one connection. Resolves to the size of each answer, or its error. */
function callAll(port: number, count: number, request: Buffer): Promise<(number | string)[]> {
  const [client, framed] = [newClient(port), frameMessage(request)];
  const one = (): Promise<number | string> =>
    new Promise((resolve) => {
      sendUnaryRequest(client, METHOD, framed, { timeoutMs: 50_000 }, (answer, { error }) =>
        resolve(answer?.length ?? String(error)),
      );
    });
  return Promise.all(Array.from({ length: count }, one));
}

longTest("I3: 300 large answers on one connection all arrive, and few are held at a time", async () => {
  let [mostBytes, released] = [0, 0];
  const piece = (): Buffer => {
    mostBytes = Math.max(mostBytes, server.chargedMemoryBytes);
    return PIECE;
  };
  const { port, server }: { port: number; server: GrpcServer } = await startServer(
    { [METHOD]: longAnswer(piece, () => (released += 1)) },
    { maxCallsPerConnection: 1000 },
  );
  // After a while, the server stops waiting for a slow reader. A busy machine must not look like one.
  jest.useFakeTimers();
  expect(new Set(await callAll(port, 300, Buffer.alloc(0)))).toEqual(new Set([MEBIBYTE]));
  expect(mostBytes).toBeLessThan(8 * MEBIBYTE);
  expect(released).toBe(300);
});

longTest("I4: answers of one large value each are built no faster than they are sent", async () => {
  const value = Buffer.alloc(MEBIBYTE);
  let mostBytes = 0;
  function* whole(): Generator<Buffer> {
    mostBytes = Math.max(mostBytes, server.chargedMemoryBytes);
    yield value;
  }
  const large = createUnaryMethod((_, each) => {
    each.sendChunked({ byteLength: MEBIBYTE, chunks: whole() });
    each.end();
  }, new FairScheduler());
  const { port, server }: { port: number; server: GrpcServer } = await startServer({ [METHOD]: large });
  jest.useFakeTimers();
  expect(new Set(await callAll(port, 100, Buffer.alloc(0)))).toEqual(new Set([MEBIBYTE]));
  expect(mostBytes).toBeLessThan(5 * MEBIBYTE);
});

test("a small budget closes clients for their own memory, and no priority connection", async () => {
  const budget = new MemoryBudget(16 * MEBIBYTE);
  const closed: string[] = [];
  const hold = async (name: string, mebibytes: number): Promise<readonly string[]> => {
    const account = budget.openAccount(() => closed.push(name));
    account.isHighPriorityConnection = name === "leader";
    account.charge(mebibytes * MEBIBYTE);
    await Promise.resolve();
    return [...closed];
  };
  expect([await hold("leader", 32), await hold("large", 10)]).toEqual([[], []]);
  expect(await hold("small", 7)).toEqual(["large"]);
  expect(await hold("leader", 500)).toEqual(["large", "leader"]);
});

longTest.each([
  [300, 300_000],
  [2000, 30_000],
])("I3: %d requests of %d bytes wait at their client while the server is busy", async (count, bytes) => {
  let mostBytes = 0;
  const slow = createUnaryMethod((_, each) => {
    mostBytes = Math.max(mostBytes, server.chargedMemoryBytes);
    setTimeout(() => succeed(each), 5);
  }, new FairScheduler());
  const { port, server }: { port: number; server: GrpcServer } = await startServer(
    { [METHOD]: slow },
    { maxCallsPerConnection: 2000 },
  );
  const chat = new ClientStream(newClient(port), CHAT, { timeoutMs: 50_000 });
  expect(new Set(await callAll(port, count, Buffer.alloc(bytes)))).toEqual(new Set([0]));
  expect(mostBytes).toBeLessThan(16 * MEBIBYTE);
  chat.call.send(frameMessage(Buffer.alloc(100_000)), true);
  expect((await Array.fromAsync(chat)).map(({ length }) => length)).toEqual([100_000]);
});

test("I4: a light client is served while others have filled the room for calls", async () => {
  const waiting: ServerCall[] = [];
  const method = createUnaryMethod(
    (request, each) => (request.length > 0 ? succeed(each) : void waiting.push(each)),
    new FairScheduler(),
  );
  const { port } = await startServer({ [METHOD]: method }, { maxCallsPerConnection: 2000 });
  const heavy = [1, 2, 3].map(() => callAll(port, 1100, Buffer.alloc(0)));
  await waitFor("the room is full", () => waiting.length >= 2048);
  expect((await call(newClient(port), METHOD, "x")).error).toBeNull();
  expect(waiting.length).toBeLessThan(2100);
  let answered = 0;
  await waitFor("all are served", () => {
    for (const each of waiting.slice(answered)) succeed(each);
    answered = waiting.length;
    return answered === 3300;
  });
  expect(new Set((await Promise.all(heavy)).flat())).toEqual(new Set([0]));
});

longTest("I4: clients that stop in the middle of large requests do not stop another one", async () => {
  const { port } = await startServer({}, { memoryBudget: new MemoryBudget(32 * MEBIBYTE) });
  const peer = rawClient(port);
  peer.headers(1, requestFields(ECHO));
  peer.data(1, lengthPrefixOf(2 * MEBIBYTE));
  peer.call(3, ECHO);
  peer.flush();
  await waitFor("the large request has the room", () => peer.dataOf(3).length > 0);
  expect((await call(newClient(port), ECHO, Buffer.alloc(MEBIBYTE))).message).toHaveLength(MEBIBYTE);
});

longTest("I4: an answer that the client ignores does not stop its others", async () => {
  const { port } = await startServer(
    { [METHOD]: longAnswer(() => PIECE) },
    { memoryBudget: new MemoryBudget(32 * MEBIBYTE) },
  );
  const peer = rawClient(port, [[SETTING_ID.initialWindowBytes, 1000]]);
  peer.out.appendWindowUpdate(0, 2 ** 30);
  for (const id of [1, 3]) peer.call(id, METHOD);
  peer.out.appendWindowUpdate(3, 2 * MEBIBYTE);
  peer.flush();
  await waitFor("the second answer", () => peer.headersOf(3)["grpc-status"] === "0");
  expect(peer.dataOf(1)).toHaveLength(1000);
});

test("a long answer is released when its call is reset, its connection is lost, or a piece fails", async () => {
  let [released, isBroken] = [0, false];
  const piece = (): Buffer => {
    if (isBroken) throw new GrpcError(STATUS.internal, "cannot read");
    return PIECE;
  };
  const { port } = await startServer({ [METHOD]: longAnswer(piece, () => (released += 1)) });
  const peer = rawClient(port, [[SETTING_ID.initialWindowBytes, 1000]]);
  for (const id of [1, 3]) peer.call(id, METHOD);
  peer.flush();
  await waitFor("both have begun", () => peer.dataOf(3).length === 1000);
  expect(released).toBe(0);
  peer.out.appendResetStream(1, ERROR_CODE.cancel);
  peer.flush();
  await waitFor("one is released", () => released === 1);
  peer.hangUp();
  await waitFor("both are released", () => released === 2);
  isBroken = true;
  expect((await call(newClient(port), METHOD)).error?.status).toBe(STATUS.internal);
  expect(released).toBe(3);
});

longTest(
  "a client that never reads is closed when other calls would be refused, and that is reported",
  async () => {
    const reasons: string[] = [];
    const eager = createUnaryMethod((_, each) => {
      each.send(frameMessage(Buffer.alloc(3.5 * MEBIBYTE)));
      each.end();
    });
    const onDropped = (address: string, reason: string): void => void reasons.push(`${address}: ${reason}`);
    const { port } = await startServer(
      { [METHOD]: eager },
      { memoryBudget: new MemoryBudget(4 * MEBIBYTE), onConnectionDropped: onDropped },
    );
    const peer = rawClient(port, [[SETTING_ID.initialWindowBytes, 0]]);
    peer.call(1, METHOD);
    peer.flush();
    await waitFor("the connection is closed", () => peer.isClosed);
    expect(reasons).toEqual([expect.stringMatching(/^127.0.0.1: .* the client does not read its answers/)]);
  },
);

test("a peer sends a batch of entries without waiting for a window", async () => {
  const { port } = await startServer({}, { isHighPriorityMethod: (path) => path === ECHO });
  const peer = rawClient(port);
  peer.call(1, ECHO);
  peer.flush();
  await waitFor("the answer", () => peer.headersOf(1)["grpc-status"] === "0");
  const settings = peer.received.findLast(
    ({ type, payloadLength }) => type === FRAME_TYPE.settings && payloadLength > 0,
  );
  expect(settings?.payload.readUInt16BE(0)).toBe(SETTING_ID.initialWindowBytes);
  expect(settings?.payload.readUInt32BE(2)).toBeGreaterThan(MEBIBYTE);
});

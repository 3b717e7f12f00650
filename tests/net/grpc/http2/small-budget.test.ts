/** A server with little memory makes its clients wait, and names the cause when it refuses them. */
import { afterEach, expect, test } from "bun:test";
import { once } from "node:events";
import { connect } from "node:http2";
import { createConnection } from "node:net";
import type { MemoryGauge } from "../../../../src/base/process/memory-gauge.ts";
import { ClientStream } from "../../../../src/net/grpc/client/client-stream.ts";
import { MemoryBudget } from "../../../../src/net/grpc/http2/memory-budget.ts";
import { frameMessage } from "../../../../src/net/grpc/message.ts";
import type { ServerCall } from "../../../../src/net/grpc/server/server-call.ts";
import { FairScheduler } from "../../../../src/net/grpc/server/turn-queue.ts";
import { createUnaryMethod } from "../../../../src/net/grpc/server/unary-method.ts";
import { STATUS } from "../../../../src/net/grpc/status.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { call, CHAT, closeAll, ECHO, newClient, onCleanUp, startServer } from "../serving.ts";
import { PREFACE } from "../../../../src/net/grpc/http2/connection.ts";
import { SETTING_ID } from "../../../../src/net/grpc/http2/settings.ts";

afterEach(closeAll);

const METHOD = "/test.Service/Method";
const KIB = 1024;
const times = <T>(count: number, make: () => T): T[] => Array.from({ length: count }, make);

async function openChat(client: ReturnType<typeof newClient>): Promise<ClientStream> {
  const stream = new ClientStream(client, CHAT, { timeoutMs: Infinity });
  stream.call.send(frameMessage(Buffer.from("x")));
  await stream[Symbol.asyncIterator]().next();
  return stream;
}

test("I3: calls that do not fit wait at their client, and all are served", async () => {
  const memoryBudget = new MemoryBudget(256 * KIB);
  let mostBytes = 0;
  const slow = createUnaryMethod((_, each) => {
    mostBytes = Math.max(mostBytes, memoryBudget.totalChargedBytes);
    setImmediate(() => each.reply(Buffer.from("done")));
  }, new FairScheduler());
  const { port } = await startServer({ [METHOD]: slow }, { memoryBudget, maxCallsPerConnection: 65_536 });
  const client = newClient(port);
  await call(client, ECHO);
  const answers = await Promise.all(times(1000, () => call(client, METHOD)));
  expect(new Set(answers.map(({ message }) => message))).toEqual(new Set(["done"]));
  expect(mostBytes).toBeLessThan(128 * KIB);
});

test("open streams do not count as waiting calls", async () => {
  const { port } = await startServer({}, { memoryBudget: new MemoryBudget(256 * KIB) });
  const client = newClient(port);
  await call(client, ECHO);
  expect(await Promise.all(times(100, () => openChat(client)))).toHaveLength(100);
});

test("I3: a spent budget refuses the connection that holds it, and serves others", async () => {
  const held: ServerCall[] = [];
  const hold = createUnaryMethod((_, each) => {
    each.chargeMemory(200 * KIB);
    held.push(each);
  });
  const refusals: string[] = [];
  const { port } = await startServer(
    { [METHOD]: hold },
    { memoryBudget: new MemoryBudget(256 * KIB), onClientRefused: (_, reason) => refusals.push(reason) },
  );
  const heavy = newClient(port);
  const first = call(heavy, METHOD);
  await waitFor("the call is served", () => held.length === 1);
  const { error } = await call(heavy, ECHO);
  expect(error).toMatchObject({
    status: STATUS.resourceExhausted,
    reason: "overloaded",
    message: expect.stringContaining("memory"),
  });
  expect(refusals).toEqual([String(error?.message)]);
  expect((await call(newClient(port), ECHO, "light")).message).toBe("light");
  held[0]?.reply(Buffer.alloc(0));
  await first;
  expect((await call(heavy, ECHO, "again")).message).toBe("again");
});

test("streams beyond their share are refused until one ends, but another client still gets one", async () => {
  const memoryBudget = new MemoryBudget(2 ** 24, undefined, 80 * KIB);
  const { port } = await startServer({}, { memoryBudget });
  const client = newClient(port);
  await call(client, ECHO);
  const streams = await Promise.all(times(10, () => openChat(client)));
  await expect(openChat(client)).rejects.toThrow("memory for open streams and watches");
  const other = newClient(port);
  await call(other, ECHO);
  streams.push(await openChat(other));
  for (const stream of streams) stream.call.cancel();
  await waitFor("the streams have ended", () => memoryBudget.openStreamBytes === 0);
  await openChat(client);
});

test("results that wait to be encoded keep further handlers from running", async () => {
  const memoryBudget = new MemoryBudget(256 * KIB);
  const chunk = Buffer.alloc(50 * KIB);
  let [unsent, mostUnsent] = [0, 0];
  const long = createUnaryMethod((_, each) => {
    mostUnsent = Math.max(mostUnsent, (unsent += 1));
    each.sendChunked({
      byteLength: 4 * chunk.length,
      chunks: times(4, () => chunk),
      release: () => (unsent -= 1),
    });
    each.end();
  }, new FairScheduler());
  const { port } = await startServer({ [METHOD]: long }, { memoryBudget });
  const client = newClient(port);
  await call(client, ECHO);
  const answers = await Promise.all(times(60, () => call(client, METHOD)));
  expect(answers.filter(({ error }) => error !== null)).toEqual([]);
  expect(mostUnsent).toBeLessThan(10);
});

test("a large HTTP/1 body waits until the one before it is answered", async () => {
  const memoryBudget = new MemoryBudget(2 ** 24);
  const mayAnswer = Promise.withResolvers<void>();
  const sizes: number[] = [];
  const http = async ({ body }: { body: Buffer }) => {
    sizes.push(body.length);
    await mayAnswer.promise;
    return new Response("done");
  };
  const { port } = await startServer({}, { memoryBudget, http });
  // The timeout for slow uploads must not let the second body in on a busy machine.
  memoryBudget.httpBodyMemory.scheduleTimeoutCheck = () => {};
  const body = Buffer.alloc(1024 * KIB);
  const posts = times(2, async () =>
    (await fetch(`http://127.0.0.1:${port}`, { method: "POST", body })).text(),
  );
  await waitFor(
    "one is served, and one waits",
    () => sizes.length === 1 && memoryBudget.httpBodyMemory.waitingReservationCount === 1,
  );
  mayAnswer.resolve();
  expect(await Promise.all(posts)).toEqual(["done", "done"]);
  expect([sizes, memoryBudget.httpBodyMemory.reservedBytes]).toEqual([[body.length, body.length], 0]);
});

test("a large HTTP/1 body is refused instead of waiting in a socket for which there is no memory", async () => {
  let hasRoom = true;
  const gauge = { level: "enough", recordAllocation() {}, hasRoomForRequest: () => hasRoom };
  const memoryBudget = new MemoryBudget(2 ** 24, undefined, undefined, gauge as unknown as MemoryGauge);
  const mayAnswer = Promise.withResolvers<Response>();
  const http = () => {
    hasRoom = false;
    return mayAnswer.promise;
  };
  const { port } = await startServer({}, { memoryBudget, http });
  memoryBudget.httpBodyMemory.scheduleTimeoutCheck = () => {};
  const post = () => fetch(`http://127.0.0.1:${port}`, { method: "POST", body: Buffer.alloc(1024 * KIB) });
  const first = post();
  await waitFor("the first is served", () => !hasRoom);
  expect((await post()).status).toBe(429);
  mayAnswer.resolve(new Response("done"));
  expect((await first).status).toBe(200);
});

test("a crowded server takes a request that was sent before its settings arrived", async () => {
  const { port } = await startServer({}, { memoryBudget: new MemoryBudget(60 * KIB) });
  const session = connect(`http://127.0.0.1:${port}`);
  onCleanUp(() => session.destroy());
  const request = session.request({ ":method": "POST", ":path": ECHO, "content-type": "application/grpc" });
  request.end(frameMessage(Buffer.alloc(12 * KIB))).resume();
  const [trailers] = await once(request, "trailers");
  expect(trailers["grpc-status"]).toBe("0");
});

const GRPC_JAVA_SETTINGS = "000018040000000000000200000000000300000000000400100000000600004000";

test.each([
  ["grpc-java", GRPC_JAVA_SETTINGS],
  ["any other kind", "000006040000000000000200000000"],
])("a client of %s is told its limit on streams", async (_, settings) => {
  const options = { memoryBudget: new MemoryBudget(256 * KIB), maxCallsPerConnection: 65_536 };
  const socket = createConnection((await startServer({}, options)).port, "127.0.0.1");
  onCleanUp(() => socket.destroy());
  socket.write(Buffer.concat([PREFACE, Buffer.from(settings, "hex")]));
  const [answer] = await once(socket, "data");
  expect([answer.readUInt16BE(15), answer.readUInt32BE(17)]).toEqual([SETTING_ID.maxConcurrentStreams, 16]);
});

test("a stream that renews leases is served when watches have used up the share", () => {
  const account = new MemoryBudget(2 ** 24, undefined, 80 * KIB).openAccount(() => {});
  expect(account.holdForOpenStream(80 * KIB, false)).toBeNull();
  expect(account.holdForOpenStream(8 * KIB, false)).toContain("is used up");
  expect(account.holdForOpenStream(8 * KIB, true)).toBeNull();
});

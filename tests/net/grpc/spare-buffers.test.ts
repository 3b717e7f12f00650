import { afterEach, expect, test } from "bun:test";
import { createUnaryMethod } from "../../../src/net/grpc/server/unary-method.ts";
import {
  borrowBuffer,
  freeBuffer,
  handOverAsChunk,
  returnBufferToPool,
} from "../../../src/net/grpc/spare-buffers.ts";
import { listenTcp } from "../../../src/net/grpc/tcp-socket.ts";
import { call, closeAll, ECHO, newClient, onCleanUp, startServer } from "./serving.ts";

afterEach(closeAll);

const PATH = "/test.Service/Large";

test("a test that reads a returned buffer finds other bytes in it", () => {
  const bytes = borrowBuffer(4096).fill("a");
  returnBufferToPool(bytes);
  expect(bytes.includes("a")).toBe(false);
});

test("a freed buffer and its views become empty, unless it is only a part of its allocation", () => {
  const bytes = Buffer.alloc(100_000, "a");
  const [head, tail] = [bytes.subarray(0, 50_000), bytes.subarray(50_000)];
  freeBuffer(head);
  expect(tail).toEqual(Buffer.alloc(50_000, "a"));
  freeBuffer(bytes);
  expect([bytes.length, tail.length]).toEqual([0, 0]);
});

test("a server frees the buffers that it has read, and the requests that its handlers keep stay intact", async () => {
  const kept: Buffer[] = [];
  const { server } = await startServer({
    [PATH]: createUnaryMethod((request, served) => {
      kept.push(request);
      served.reply(Buffer.alloc(0));
    }),
  });
  const reads: Buffer[] = [];
  const listener = listenTcp("127.0.0.1", 0, (socket) => {
    server.serve(socket);
    socket.on("data", (bytes: Buffer) => reads.push(bytes));
  });
  onCleanUp(() => listener.stop(true));
  const client = newClient(listener.port);
  await call(client, ECHO);
  // A message of 16,379 bytes is the largest that fits into one frame.
  const requests = [10, 4096, 16_379, 16_380, 16_384, 100_000].map((bytes) => "".padEnd(bytes, "request "));
  for (const request of requests) await call(client, PATH, request);
  expect(kept.map(String)).toEqual(requests);
  expect(reads.filter((bytes) => bytes.includes("request"))).toEqual([]);
});

test.each([
  { isHandedOver: true, bytes: 20_000 },
  { isHandedOver: true, bytes: 1_000_000 },
  { isHandedOver: false, bytes: 20_000 },
])("a last chunk arrives intact, and is reused only if it was handed over: %j", async (each) => {
  const answer = "".padEnd(each.bytes, "answer ");
  const buffer = borrowBuffer(each.bytes).fill("answer ");
  const chunk = each.isHandedOver ? handOverAsChunk(buffer, each.bytes) : buffer.subarray(0, each.bytes);
  const { port } = await startServer({
    [PATH]: createUnaryMethod((_, served) => {
      served.sendChunked({ byteLength: each.bytes, chunks: [chunk] });
      served.end();
    }),
  });
  expect((await call(newClient(port), PATH)).message === answer).toBe(true);
  expect(buffer.includes("answer")).toBe(!each.isHandedOver);
});

test("a request that outgrows its first buffer arrives intact in another reused one", async () => {
  const buffers = new Set<ArrayBufferLike>();
  const echo = createUnaryMethod((request, served) => {
    buffers.add(request.buffer);
    served.reply(Buffer.from(request));
  });
  const { port } = await startServer({
    [PATH]: (served) => ((served.canReuseRequestBuffer = true), echo(served)),
  });
  const client = newClient(port);
  const rounds = 10;
  for (let round = 0; round < rounds; round++) {
    const request = "".padEnd(50_000, `${round} `);
    expect((await call(client, PATH, request)).message === request).toBe(true);
  }
  expect(buffers.size).toBeLessThan(rounds);
});

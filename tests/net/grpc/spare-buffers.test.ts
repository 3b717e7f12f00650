import { afterEach, expect, test } from "bun:test";
import { createUnaryMethod } from "../../../src/net/grpc/server/unary-method.ts";
import { borrowBuffer, handOverAsChunk, returnBufferToPool } from "../../../src/net/grpc/spare-buffers.ts";
import { call, closeAll, newClient, startServer } from "./serving.ts";

afterEach(closeAll);

const PATH = "/test.Service/Large";

test("a test that reads a returned buffer finds other bytes in it", () => {
  const bytes = borrowBuffer(4096).fill("a");
  returnBufferToPool(bytes);
  expect(bytes.includes("a")).toBe(false);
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

/** Connections of a process that is held up by its disk or its CPU. */
import { afterEach, expect, jest, test } from "bun:test";
import { createMemorySocketPair } from "../../../../src/net/grpc/memory-socket.ts";
import { CHUNK_NOT_READY_YET } from "../../../../src/net/grpc/server/server-call.ts";
import { GrpcServer } from "../../../../src/net/grpc/server/server.ts";
import { createUnaryMethod } from "../../../../src/net/grpc/server/unary-method.ts";
import { call, closeAll, ECHO, newClient, serverOptions, startServer } from "../serving.ts";

afterEach(closeAll);

test("a connection within the process has no deadline for its handshake", async () => {
  const ends = createMemorySocketPair({});
  const client = newClient(0, { open: () => ends.client });
  jest.useFakeTimers();
  const answer = call(client, ECHO, "late", { timeoutMs: Infinity });
  jest.advanceTimersByTime(10_000);
  jest.useRealTimers();
  new GrpcServer(serverOptions()).serve(ends.server);
  expect((await answer).message).toBe("late");
});

test("the event loop runs when a long message pauses", async () => {
  const turns: boolean[] = [];
  function* pieces(): Generator<Uint8Array> {
    for (const text of ["a", "b", "c"]) {
      let hasTurned = false;
      setTimeout(() => (hasTurned = true), 1);
      // Longer than a turn of the server's queue. The timer is due in the next turn of the event loop, or the one after it.
      Bun.sleepSync(6);
      yield CHUNK_NOT_READY_YET;
      Bun.sleepSync(6);
      yield CHUNK_NOT_READY_YET;
      turns.push(hasTurned);
      yield Buffer.from(text);
    }
  }
  const slow = createUnaryMethod((_request, served) => {
    served.sendChunked({ byteLength: 3, chunks: pieces() });
    served.end();
  });
  const { port } = await startServer({ "/test.Service/Slow": slow });
  expect((await call(newClient(port), "/test.Service/Slow")).message).toBe("abc");
  expect(turns).toEqual([true, true, true]);
});

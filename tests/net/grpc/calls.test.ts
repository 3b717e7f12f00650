import { edenGC, fullGC, heapStats } from "bun:jsc";
import { afterEach, expect, test } from "bun:test";
import type { ClientCall, ResponseHandler } from "../../../src/net/grpc/client/client-call.ts";
import type { GrpcClient } from "../../../src/net/grpc/client/client.ts";
import { ClientStream } from "../../../src/net/grpc/client/client-stream.ts";
import { frameMessage } from "../../../src/net/grpc/message.ts";
import { GrpcError, STATUS } from "../../../src/net/grpc/status.ts";
import { createStreamingMethod } from "../../../src/net/grpc/server/streaming-method.ts";
import { FairScheduler } from "../../../src/net/grpc/server/turn-queue.ts";
import { createUnaryMethod } from "../../../src/net/grpc/server/unary-method.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";
import { call, CHAT, closeAll, ECHO, newClient, startServer } from "./serving.ts";
import { MemoryBudget } from "../../../src/net/grpc/http2/memory-budget.ts";

afterEach(closeAll);

const text = (message: string): Buffer => frameMessage(Buffer.from(message));

/** Connects first: the process that prepares large requests may be too busy to answer a greeting in time. */
async function connectedClient(port: number): Promise<GrpcClient> {
  const client = newClient(port);
  await waitFor("the client is connected", async () => (await call(client, ECHO)).error === null);
  return client;
}

async function collect(messages: AsyncIterable<Buffer>): Promise<readonly string[]> {
  const collected: string[] = [];
  for await (const message of messages) collected.push(message.toString());
  return collected;
}

test("a unary call returns the answer, whatever its size", async () => {
  const { port } = await startServer();
  const client = newClient(port);
  for (const size of [0, 1, 16_384, 65_530, 65_531, 100_000, 3_000_000]) {
    const request = "x".repeat(size);
    const { message, error } = await call(client, ECHO, request);
    expect(error).toBeNull();
    expect(message === request).toBe(true);
  }
});

test("a borrowed request stays as it is until its call has ended, and then its buffer is used again", async () => {
  const path = "/test.Service/Hold";
  const held: { readonly buffer: ArrayBufferLike; readonly answer: () => void }[] = [];
  const hold = createUnaryMethod((request, served) => {
    held.push({ buffer: request.buffer, answer: () => served.reply(Buffer.from(request)) });
  });
  const { port } = await startServer({
    [path]: (served) => ((served.canReuseRequestBuffer = true), hold(served)),
  });
  const client = await connectedClient(port);
  const buffers = new Set<ArrayBufferLike>();
  const sizes = [1024, 4096, 4096, 16_380, 20_000, 100_000, 100_000];
  const rounds = 5;
  for (let round = 0; round < rounds; round++) {
    const requests = sizes.map((size, at) => "".padEnd(size, `${round}.${at} `));
    const answers = Promise.all(requests.map((request) => call(client, path, request)));
    await waitFor("all requests are held", () => held.length === sizes.length);
    for (const { buffer, answer } of held.splice(0)) {
      buffers.add(buffer);
      answer();
    }
    expect((await answers).every(({ message }, at) => message === requests[at])).toBe(true);
  }
  expect(buffers.size).toBeLessThan(rounds * sizes.length);
});

test("many calls share a connection", async () => {
  const { port } = await startServer();
  const client = newClient(port);
  const answers = await Promise.all(Array.from({ length: 1000 }, (_, i) => call(client, ECHO, `call ${i}`)));
  expect(answers.map(({ message }) => message)).toEqual(answers.map((_, i) => `call ${i}`));
});

test("messages stream in both directions", async () => {
  const { port } = await startServer();
  const stream = new ClientStream(newClient(port), CHAT, { timeoutMs: Infinity });
  const answers = stream[Symbol.asyncIterator]();
  for (const message of ["one", "", "x".repeat(200_000)]) {
    await stream.send(text(message));
    expect((await answers.next()).value?.toString()).toBe(message);
  }
  stream.call.halfClose();
  expect((await answers.next()).done).toBe(true);
  expect(stream.outcome?.error).toBeNull();
});

test("a client streams many messages, a server answers with one, and the reverse", async () => {
  const { port } = await startServer({
    "/test.Service/Sum": createStreamingMethod(async (stream) => {
      let sum = 0;
      for await (const message of stream) sum += Number(message);
      await stream.send(text(String(sum)));
    }),
    "/test.Service/Count": createStreamingMethod(async (stream) => {
      const [last] = await collect(stream);
      for (let i = 1; i <= Number(last); i++) await stream.send(text(String(i)));
    }),
  });
  const client = newClient(port);
  const sum = new ClientStream(client, "/test.Service/Sum", { timeoutMs: 20_000 });
  for (let i = 1; i <= 1000; i++) await sum.send(text(String(i)));
  sum.call.halfClose();
  expect(await collect(sum)).toEqual(["500500"]);

  const count = new ClientStream(client, "/test.Service/Count", { timeoutMs: 20_000 });
  await count.send(text("1000"));
  count.call.halfClose();
  const numbers = await collect(count);
  expect(numbers.length).toBe(1000);
  expect(numbers.at(-1)).toBe("1000");
});

test("metadata travels both ways, also binary", async () => {
  const { port } = await startServer({
    "/test.Service/Metadata": createUnaryMethod((_, call) => {
      call.sendHeaders([["initial", String(call.metadata.find(([name]) => name === "text")?.[1])]]);
      call.send(text(""));
      call.end(call.metadata.filter(([name]) => name.endsWith("-bin")));
    }),
  });
  const stream = new ClientStream(newClient(port), "/test.Service/Metadata", {
    timeoutMs: 20_000,
    metadata: [
      ["text", "value with spaces"],
      ["some-bin", Buffer.from([0, 255, 10, 13])],
    ],
  });
  stream.call.halfClose();
  stream.call.send(text(""));
  await collect(stream).catch(() => {});
  expect(stream.outcome?.error?.message).toBe("no request message");

  const answered = new ClientStream(newClient(port), "/test.Service/Metadata", {
    timeoutMs: 20_000,
    metadata: [
      ["text", "value with spaces"],
      ["some-bin", Buffer.from([0, 255, 10, 13])],
    ],
  });
  answered.call.send(text(""), true);
  await collect(answered);
  expect(answered.call.responseMetadata).toEqual([["initial", "value with spaces"]]);
  expect(answered.call.trailers).toEqual([["some-bin", Buffer.from([0, 255, 10, 13])]]);
});

test("a failed call has the status, the message and the trailers of the error", async () => {
  const message = "50 % of the größte 🐢\nfailed";
  const { port } = await startServer({
    "/test.Service/Fail": createUnaryMethod(() => {
      throw new GrpcError(STATUS.aborted, message);
    }),
    "/test.Service/FailLater": createStreamingMethod(async (stream) => {
      await stream.send(text("first"));
      throw new GrpcError(STATUS.dataLoss, message);
    }),
  });
  const client = newClient(port);
  const { error, isUnprocessed } = await call(client, "/test.Service/Fail");
  expect([error?.status, error?.message, isUnprocessed]).toEqual([STATUS.aborted, message, false]);

  const later = await call(client, "/test.Service/FailLater");
  expect([later.error?.status, later.error?.message]).toEqual([STATUS.dataLoss, message]);
});

test("an error message that is too long for a header is shortened", async () => {
  const { port } = await startServer();
  const { error } = await call(newClient(port), `/${"x".repeat(9000)}`);
  expect(error?.status).toBe(STATUS.unimplemented);
  expect(error?.message).toMatch(/^unknown method \/x{1000,1010}\.\.\.$/);
});

test("a call ends at its deadline, on both sides", async () => {
  const aborted: string[] = [];
  const { port } = await startServer({
    "/test.Service/Never": createUnaryMethod(() => {}),
    "/test.Service/Wait": createStreamingMethod(async ({ signal, call }) => {
      expect(call.remainingMs).toBeLessThanOrEqual(100);
      await new Promise((resolve) => signal.addEventListener("abort", resolve));
      aborted.push("handler");
    }),
  });
  const client = newClient(port);
  await call(client, ECHO);
  for (const path of ["/test.Service/Never", "/test.Service/Wait"]) {
    const { error, isUnprocessed } = await call(client, path, "", { timeoutMs: 100 });
    expect([error?.status, isUnprocessed]).toEqual([STATUS.deadlineExceeded, false]);
  }
  await waitFor("the handler is told", () => aborted.length === 1);
});

test("a call without a deadline, or with a very long one, is not late", async () => {
  const { port } = await startServer({
    "/test.Service/Stream": createStreamingMethod(async (stream) => stream.send(text("x"))),
  });
  const client = newClient(port);
  for (const timeoutMs of [Infinity, 1e15]) {
    expect((await call(client, "/test.Service/Stream", "", { timeoutMs })).error).toBeNull();
  }
});

test("a cancelled call aborts its handler", async () => {
  const events: string[] = [];
  const { port } = await startServer({
    "/test.Service/Wait": createStreamingMethod(async (stream) => {
      events.push("begun");
      try {
        for await (const _ of stream);
      } catch (error) {
        events.push((error as GrpcError).message);
        throw error;
      }
    }),
  });
  const stream = new ClientStream(newClient(port), "/test.Service/Wait", { timeoutMs: Infinity });
  await waitFor("the handler runs", () => events.length === 1);
  stream.call.cancel();
  expect(stream.outcome?.error?.status).toBe(STATUS.cancelled);
  await waitFor("the handler is told", () => events.length === 2);
  expect(events).toEqual(["begun", "the call was cancelled"]);
});

test("messages above the limit are refused, on both sides", async () => {
  const { port } = await startServer(
    {
      "/test.Service/Large": createUnaryMethod((_, call) => {
        call.send(frameMessage(Buffer.alloc(2000)));
        call.end();
      }),
    },
    { maxMessageBytes: 1000 },
  );
  const client = newClient(port, { maxMessageBytes: 1500 });
  expect((await call(client, ECHO, "x".repeat(1000))).error).toBeNull();
  expect((await call(client, ECHO, "x".repeat(1001))).error?.status).toBe(STATUS.resourceExhausted);
  expect((await call(client, "/test.Service/Large")).error?.status).toBe(STATUS.resourceExhausted);
});

test("neither side sends more than the other one reads", async () => {
  let sent = 0;
  const { port, server } = await startServer({
    "/test.Service/Endless": createStreamingMethod(async (stream) => {
      for (;;) {
        await stream.send(() => frameMessage(Buffer.alloc(10_000)));
        sent += 1;
      }
    }),
    "/test.Service/Deaf": createStreamingMethod(
      ({ signal }) => new Promise((resolve) => signal.addEventListener("abort", () => resolve())),
    ),
  });
  const client = newClient(port);
  const endless = new ClientStream(client, "/test.Service/Endless", { timeoutMs: Infinity });
  const deaf = new ClientStream(client, "/test.Service/Deaf", { timeoutMs: Infinity });
  let received = 0;
  const upload = (async () => {
    for (;;) {
      await deaf.send(frameMessage(Buffer.alloc(10_000)));
      received += 1;
    }
  })().catch(() => {});
  // Other calls of the same connection go on meanwhile.
  for (let i = 0; i < 300; i++) expect((await call(client, ECHO, "x")).message).toBe("x");
  expect(sent).toBeWithin(50, 150);
  expect(received).toBeWithin(4, 10);
  expect(server.chargedMemoryBytes).toBeLessThan(200_000);
  endless.call.cancel();
  deaf.call.cancel();
  await upload;
  await waitFor("nothing is held", () => server.chargedMemoryBytes === 0);
});

test("an answer is made when there is room for it", async () => {
  let made = 0;
  const { port } = await startServer({
    "/test.Service/Large": createUnaryMethod((_, call) => {
      call.send(() => {
        made += 1;
        return frameMessage(Buffer.alloc(1_000_000));
      });
      call.end();
    }),
  });
  const handler: ResponseHandler = { onMessage: () => {}, onCallEnded: () => {}, onDrained: () => {} };
  const client = newClient(port);
  const calls: ClientCall[] = Array.from({ length: 3 }, () =>
    client.call("/test.Service/Large", { timeoutMs: Infinity }, handler),
  );
  for (const each of calls) each.send(text(""), true);
  await waitFor("all are made", () => made === 3);
});

longTest(
  "large requests that arrive together are all answered, although they take much memory while they wait",
  async () => {
    const slow = createUnaryMethod((_, each) => {
      // The other requests have to wait for a later turn.
      const endsAtMs = performance.now() + 10;
      while (performance.now() < endsAtMs);
      each.send(() => text("done"));
      each.end();
    }, new FairScheduler());
    const { port, server } = await startServer(
      { "/test.Service/Slow": slow },
      { memoryBudget: new MemoryBudget(32_000_000) },
    );
    const client = await connectedClient(port);
    const request = Buffer.alloc(1_000_000);
    const answers = await Promise.all(
      Array.from({ length: 25 }, () => call(client, "/test.Service/Slow", request)),
    );
    expect(answers.map(({ message }) => message)).toEqual(answers.map(() => "done"));
    await waitFor("nothing is held", () => server.chargedMemoryBytes < 10_000);
  },
);

const LAZY = "/test.Service/Lazy";

/** Encodes its answer when there is room for it. */
const lazy = createUnaryMethod((_, each) => {
  each.send(() => text("done"));
  each.end();
});

longTest("an answer does not wait for large requests that are still arriving", async () => {
  const { port, server } = await startServer({ [LAZY]: lazy }, { memoryBudget: new MemoryBudget(8_000_000) });
  const client = await connectedClient(port);
  const handler: ResponseHandler = { onMessage: () => {}, onCallEnded: () => {}, onDrained: () => {} };
  // All of the first one arrives, and the beginning of the others.
  for (let i = 0; i < 20; i++) {
    const partial = frameMessage(Buffer.alloc(3_900_000)).subarray(0, -1);
    client.call(ECHO, { timeoutMs: Infinity }, handler).send(partial);
  }
  await waitFor("more than half of the memory is in use", () => server.chargedMemoryBytes > 4_500_000);
  expect((await call(client, LAZY)).message).toBe("done");
});

longTest("a client can send more large requests together than the server may hold", async () => {
  const { port, server } = await startServer(
    { [LAZY]: lazy },
    { memoryBudget: new MemoryBudget(40_000_000) },
  );
  const client = await connectedClient(port);
  const request = Buffer.alloc(1_000_000);
  const answers = await Promise.all(Array.from({ length: 100 }, () => call(client, LAZY, request)));
  expect(answers.map(({ message }) => message)).toEqual(answers.map(() => "done"));
  await waitFor("nothing is held", () => server.chargedMemoryBytes < 10_000);
});

longTest("a minor garbage collection frees the calls that have ended", async () => {
  const { port } = await startServer();
  const client = await connectedClient(port);
  fullGC();
  for (let round = 0; round < 20; round++) {
    await Promise.all(Array.from({ length: 100 }, () => call(client, ECHO)));
    edenGC();
  }
  // Each of the 2000 calls had one.
  expect(heapStats().objectTypeCounts["Timeout"] ?? 0).toBeLessThan(1000);
});

test("an answer that ends within a message is no success", async () => {
  const { port } = await startServer({
    [CHAT]: createStreamingMethod((stream) => stream.send(text("long").subarray(0, -1))),
  });
  const stream = new ClientStream(newClient(port), CHAT, { timeoutMs: 60_000 });
  expect(await Array.fromAsync(stream).catch(String)).toContain("within a message");
});

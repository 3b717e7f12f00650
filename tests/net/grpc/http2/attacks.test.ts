/** What attackers send. Each attack has a bound, and other clients are served meanwhile. */
import { Duplex } from "node:stream";
import { afterEach, expect, test } from "bun:test";
import { ClientStream } from "../../../../src/net/grpc/client/client-stream.ts";
import { PREFACE } from "../../../../src/net/grpc/http2/connection.ts";
import { ERROR_CODE, FLAG, FRAME_TYPE } from "../../../../src/net/grpc/http2/frame.ts";
import { FrameWriter } from "../../../../src/net/grpc/http2/frame-writer.ts";
import { HeaderEncoder } from "../../../../src/net/grpc/http2/hpack/header-encoder.ts";
import { HeaderField } from "../../../../src/net/grpc/http2/hpack/header-table.ts";
import { SETTING_ID } from "../../../../src/net/grpc/http2/settings.ts";
import { frameMessage, lengthPrefixOf } from "../../../../src/net/grpc/message.ts";
import type { ServerCall } from "../../../../src/net/grpc/server/server-call.ts";
import { GrpcError, STATUS } from "../../../../src/net/grpc/status.ts";
import { createStreamingMethod } from "../../../../src/net/grpc/server/streaming-method.ts";
import { createUnaryMethod } from "../../../../src/net/grpc/server/unary-method.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { expectGoAway, rawClient, requestFields, type RawPeer } from "../raw-peer.ts";
import { call, CHAT, closeAll, ECHO, newClient, onCleanUp, startServer } from "../serving.ts";
import { longTest } from "../../../long-test.ts";
import { MemoryBudget } from "../../../../src/net/grpc/http2/memory-budget.ts";

afterEach(closeAll);

const HOLD = "/test.Service/Hold";
const LARGE = "/test.Service/Large";
const MEBIBYTE = 1024 * 1024;

/** Makes calls as an honest client while the attack runs, and expects an answer to each. */
async function expectServiceDuring(port: number, attack: () => Promise<void>): Promise<void> {
  const client = newClient(port);
  await waitFor("the client is connected", async () => (await call(client, ECHO)).error === null);
  const attacked = attack().then(() => "over");
  do {
    const { error, message } = await call(client, ECHO, "x");
    expect([error, message]).toEqual([null, "x"]);
  } while ((await Promise.race([attacked, Bun.sleep(5)])) !== "over");
}

/** The size of all buffers of this process. */
function bufferBytes(): number {
  Bun.gc(true);
  return process.memoryUsage().arrayBuffers;
}

/** Lets the socket deliver frames, followed by half a megabyte of frames that are ignored. */
function deliver(socket: Duplex, begin: (out: FrameWriter) => void): void {
  const out = new FrameWriter();
  begin(out);
  for (let i = 0; i < 30; i++) out.appendFrame(99, 0, 0, Buffer.alloc(16_000));
  socket.emit("data", out.take());
}

test("requests that are reset at once do not start more handlers than a connection may have", async () => {
  const calls: ServerCall[] = [];
  const { port, server } = await startServer({
    [HOLD]: createUnaryMethod((_, each) => void calls.push(each)),
  });
  await expectServiceDuring(port, async () => {
    const peer = rawClient(port);
    for (let id = 1; id < 4000; id += 2) {
      peer.call(id, HOLD);
      peer.out.appendResetStream(id, ERROR_CODE.cancel);
    }
    peer.flush();
    await waitFor("further calls are refused", () => peer.resetCodeOf(3999) === ERROR_CODE.refusedStream);
    expect(calls.length).toBe(256);
    // Handlers that have finished make room again.
    for (const each of calls) each.fail(new GrpcError(STATUS.cancelled, ""));
    peer.call(4001, ECHO);
    peer.flush();
    await waitFor("a later call is served", () => peer.headersOf(4001)["grpc-status"] === "0");
  });
  await waitFor("nothing is held", () => server.chargedMemoryBytes === 0);
});

test("streaming handlers that ignore a reset count against the limit, too", async () => {
  let started = 0;
  const released = Promise.withResolvers<void>();
  const { port } = await startServer({
    [HOLD]: createStreamingMethod(() => {
      started += 1;
      return released.promise;
    }),
  });
  const peer = rawClient(port);
  for (let id = 1; id < 2000; id += 2) {
    peer.headers(id, { ...requestFields(HOLD), "grpc-timeout": id % 4 === 1 ? "1u" : "1H" });
    // Both make the server reset the stream (CVE-2025-8671).
    peer.out.appendWindowUpdate(id, 0);
  }
  peer.flush();
  await waitFor("further calls are refused", () => peer.resetCodeOf(1999) === ERROR_CODE.refusedStream);
  expect(started).toBeLessThanOrEqual(256);
  released.resolve();
});

const FLOODS: Readonly<Record<string, (peer: RawPeer, round: number) => void>> = {
  PING: (peer) => peer.out.appendFrame(FRAME_TYPE.ping, 0, 0, Buffer.alloc(8)),
  SETTINGS: (peer) => peer.out.appendSettings([]),
  "table sizes": (peer, round) =>
    peer.out.appendSettings([[SETTING_ID.headerTableBytes, round % 2 === 0 ? 0 : 4096]]),
  PRIORITY: (peer) => peer.out.appendFrame(FRAME_TYPE.priority, 0, 1, Buffer.alloc(5)),
  "unknown frames": (peer) => peer.out.appendFrame(99, 0, 0, Buffer.alloc(0)),
  "empty DATA": (peer) => peer.data(1, Buffer.alloc(0)),
  "tiny window updates": (peer) => peer.out.appendWindowUpdate(1, 1),
  "DATA for a closed stream": (peer) => peer.data(3, Buffer.alloc(0)),
  RST_STREAM: (peer) => peer.out.appendResetStream(3, ERROR_CODE.cancel),
};

for (const [name, add] of Object.entries(FLOODS)) {
  test(`a flood of ${name} closes the connection`, async () => {
    const { port } = await startServer({ [HOLD]: createUnaryMethod(() => {}) });
    await expectServiceDuring(port, async () => {
      const peer = rawClient(port);
      peer.headers(1, requestFields(HOLD));
      peer.headers(3, requestFields(HOLD), true);
      for (let i = 0; i < 40_000; i++) add(peer, i);
      peer.flush();
      await expectGoAway(peer, ERROR_CODE.enhanceYourCalm);
    });
  });
}

longTest("a header block without end closes the connection", async () => {
  const { port } = await startServer();
  for (const size of [0, 1, 1000]) {
    const peer = rawClient(port);
    peer.out.appendFrame(FRAME_TYPE.headers, 0, 1, Buffer.alloc(0));
    for (let i = 0; i < 30_000; i++) peer.out.appendFrame(FRAME_TYPE.continuation, 0, 1, Buffer.alloc(size));
    peer.flush();
    await expectGoAway(peer, ERROR_CODE.enhanceYourCalm);
  }
});

test("a header bomb fails its own call", async () => {
  const { port } = await startServer();
  const peer = rawClient(port);
  peer.headers(1, { ...requestFields(ECHO), bomb: "x".repeat(4000) });
  peer.data(1, frameMessage(Buffer.alloc(0)), true);
  // Adds a field of 4 KB to the table, then refers to it 10,000 times.
  const value = Buffer.alloc(3900, "x");
  const literal = Buffer.concat([Buffer.from([0x40, 1, 0x62, 0x7f, 0xbd, 0x1d]), value]);
  peer.out.appendFrame(
    FRAME_TYPE.headers,
    FLAG.endHeaders | FLAG.endStream,
    3,
    Buffer.concat([literal, Buffer.alloc(10_000, 0xbe)]),
  );
  peer.call(5, ECHO);
  peer.flush();
  await waitFor("the call after it", () => peer.headersOf(5)["grpc-status"] === "0");
  expect(peer.resetCodeOf(3)).toBe(ERROR_CODE.enhanceYourCalm);
});

longTest("a peer that causes answers without reading them is closed", async () => {
  const { port } = await startServer();
  await expectServiceDuring(port, async () => {
    const peer = rawClient(port);
    peer.read(false);
    for (let id = 1; !peer.isClosed && id < 1_000_000; id += 2) {
      // Errors are sent at once, as they need no window. This one repeats the path.
      peer.call(id, `/${"x".repeat(1000)}`);
      if (id % 500 !== 1) continue;
      peer.flush();
      do await Bun.sleep(1);
      while (peer.unsentBytes > 0 && !peer.isClosed);
    }
    await waitFor("the connection is closed", () => peer.isClosed);
  });
});

longTest("the connection that holds most memory is closed when the server holds too much", async () => {
  const { port, server } = await startServer({}, { memoryBudget: new MemoryBudget(4 * MEBIBYTE) });
  await expectServiceDuring(port, async () => {
    const small = rawClient(port);
    small.headers(1, requestFields(ECHO));
    small.data(1, frameMessage(Buffer.alloc(100_000)).subarray(0, 16_000));
    small.flush();
    const peers = [1, 2, 3].map(() => rawClient(port));
    // All calls begin before any holds memory. Later ones would be refused, and the budget might never be exceeded.
    for (const peer of peers) {
      for (let id = 1; id < 100; id += 2) peer.headers(id, requestFields(ECHO));
      peer.call(101, ECHO);
      peer.flush();
      await waitFor("the calls have begun", () => peer.headersOf(101)["grpc-status"] === "0");
    }
    for (const peer of peers) {
      for (let id = 1; id < 100; id += 2) {
        // The first part of a large message, which never goes on.
        for (let i = 0; i < 4; i++)
          peer.data(
            id,
            i === 0 ? frameMessage(Buffer.alloc(MEBIBYTE)).subarray(0, 16_000) : Buffer.alloc(16_000),
          );
      }
      peer.flush();
    }
    await waitFor("two of them are closed", () => peers.filter(({ isClosed }) => isClosed).length >= 2);
    expect(server.chargedMemoryBytes).toBeLessThan(4 * MEBIBYTE);
    expect(small.isClosed).toBe(false);
  });
});

test("complete requests whose calls do not end count as held", async () => {
  const { port, server } = await startServer({}, { memoryBudget: new MemoryBudget(4 * MEBIBYTE) });
  await expectServiceDuring(port, async () => {
    const peer = rawClient(port);
    const message = frameMessage(Buffer.alloc(48_000));
    for (let id = 1; id < 512; id += 2) {
      peer.headers(id, requestFields(ECHO));
      for (let at = 0; at < message.length; at += 16_000) peer.data(id, message.subarray(at, at + 16_000));
    }
    peer.flush();
    // If the bytes arrive in small reads, the server refuses the later calls before the connection exceeds the budget.
    const isLastRefused = () => peer.headersOf(511)["grpc-status"] === `${STATUS.resourceExhausted}`;
    await waitFor("the connection is closed, or gets no more calls", () => peer.isClosed || isLastRefused());
    for (let id = 1; id < 512; id += 2) peer.out.appendFrame(FRAME_TYPE.resetStream, 0, id, Buffer.alloc(4));
    if (!peer.isClosed) peer.flush();
  });
  await waitFor("nothing is held", () => server.chargedMemoryBytes === 0);
});

/** The gate ends single calls. Connections are closed only if the memory is also at three quarters of the budget. */
function isCutOffForNotReading(peer: RawPeer): boolean {
  return peer.isClosed || (peer.headersOf(1)["grpc-message"] ?? "").includes("read this answer too slowly");
}

longTest("answers that are not read are bounded, whatever windows the client opens", async () => {
  const { port, server } = await startServer(
    {
      [LARGE]: createUnaryMethod((_, each) => {
        each.send(() => frameMessage(Buffer.alloc(MEBIBYTE)));
        each.end();
      }),
    },
    { memoryBudget: new MemoryBudget(32 * MEBIBYTE) },
  );
  let mostHeldBytes = 0;
  const watch = setInterval(() => (mostHeldBytes = Math.max(mostHeldBytes, server.chargedMemoryBytes)), 1);
  await expectServiceDuring(port, async () => {
    for (const windowBytes of [0, 1]) {
      const peers = Array.from({ length: 10 }, () =>
        rawClient(port, [[SETTING_ID.initialWindowBytes, windowBytes]]),
      );
      for (const peer of peers) {
        for (let id = 1; id < 512; id += 2) peer.call(id, LARGE);
        peer.flush();
      }
      await Bun.sleep(100);
      if (windowBytes === 1) await waitFor("some are cut off", () => peers.some(isCutOffForNotReading));
      for (const peer of peers) peer.hangUp();
    }
  });
  clearInterval(watch);
  expect(mostHeldBytes).toBeLessThan(64 * MEBIBYTE);
  await waitFor("nothing is held", () => server.chargedMemoryBytes === 0);
});

test("a message in single bytes is read, and takes no more memory than it has", async () => {
  const { port, server } = await startServer();
  const peer = rawClient(port);
  peer.headers(1, requestFields(ECHO));
  const message = frameMessage(Buffer.alloc(9000, "x"));
  for (const byte of message.subarray(0, -1)) peer.data(1, Buffer.from([byte]));
  peer.flush();
  // Until the server has read the frames, their headers count too.
  await waitFor(
    "it holds little more than the message",
    () => server.chargedMemoryBytes > 9000 && server.chargedMemoryBytes < 12_000,
  );
  peer.data(1, Buffer.from("x"), true);
  peer.flush();
  await waitFor("the answer", () => peer.dataOf(1).length >= message.length);
  expect(peer.dataOf(1)).toEqual(message);
});

longTest("half-open connections that send a byte now and then cost little", async () => {
  const { port, server } = await startServer();
  await expectServiceDuring(port, async () => {
    const peers = Array.from({ length: 200 }, () => rawClient(port));
    // The header of a frame of 16 KB, and its first byte.
    for (const byte of [0, 0x40, 0, FRAME_TYPE.data, 0, 0, 0, 0, 1, 0]) {
      for (const peer of peers) peer.write(Buffer.from([byte]));
      await Bun.sleep(5);
    }
    await waitFor("the bytes have arrived", () => server.chargedMemoryBytes > 0);
    expect(server.chargedMemoryBytes).toBeLessThan(200 * 100);
  });
});

longTest("a slow client that asks for many large answers gets them all", async () => {
  const { port, server } = await startServer(
    {
      [LARGE]: createUnaryMethod((_, each) => {
        each.send(() => frameMessage(Buffer.alloc(MEBIBYTE)));
        each.end();
      }),
    },
    { memoryBudget: new MemoryBudget(16 * MEBIBYTE) },
  );
  const peer = rawClient(port, [[SETTING_ID.initialWindowBytes, 100_000]]);
  const ids = Array.from({ length: 100 }, (_, i) => 2 * i + 1);
  for (const id of ids) peer.call(id, LARGE);
  peer.out.appendWindowUpdate(0, 2 ** 30);
  peer.flush();
  await waitFor("the server stops encoding", () => server.chargedMemoryBytes > MEBIBYTE);
  for (const id of ids) peer.out.appendWindowUpdate(id, 2 * MEBIBYTE);
  peer.flush();
  await waitFor("every answer", () => ids.every((id) => peer.headersOf(id)["grpc-status"] === "0"));
  expect(peer.isClosed).toBe(false);
});

test("a request that is kept does not keep the bytes that arrived with it", async () => {
  const requests: Buffer[] = [];
  const { port } = await startServer({
    [HOLD]: createUnaryMethod((request) => void requests.push(request)),
  });
  const peer = rawClient(port);
  for (let id = 1; id < 100; id += 2) {
    peer.call(id, HOLD, Buffer.from("small"));
    for (let i = 0; i < 10; i++) peer.out.appendFrame(99, 0, 0, Buffer.alloc(16_000));
  }
  peer.flush();
  await waitFor("all requests have arrived", () => requests.length === 50);
  for (const request of requests) expect(request.buffer.byteLength).toBeLessThanOrEqual(8192);
});

longTest("an idle connection does not keep the bytes that it has received", async () => {
  const { server } = await startServer();
  const bytesBefore = bufferBytes();
  const sockets = Array.from({ length: 20 }, () => {
    const socket = new Duplex({ read() {}, write: (_chunk, _encoding, done) => done() });
    onCleanUp(() => socket.destroy());
    server.serve(socket);
    deliver(socket, (out) => {
      out.appendBytes(PREFACE);
      out.appendSettings([]);
    });
    const block = new HeaderEncoder().encode([], [new HeaderField(":method", "GET")]);
    deliver(socket, (out) => out.appendHeaders(1, block, true, 16_384));
    return socket;
  });
  await waitFor("every connection has had its turn", () => server.chargedMemoryBytes < 100_000);
  await waitFor("their buffers are collected", () => bufferBytes() - bytesBefore < MEBIBYTE);
  expect(sockets.some(({ destroyed }) => destroyed)).toBe(false);
});

test("messages of a stream that arrive together are not all handled in one turn of the event loop", async () => {
  const events: string[] = [];
  const slow = createStreamingMethod(async (stream) => {
    for await (const message of stream) {
      events.push(message.toString());
      setImmediate(() => events.push("turn"));
      Bun.sleepSync(6);
    }
  });
  const { port } = await startServer({ [ECHO]: slow });
  const stream = new ClientStream(newClient(port), ECHO, { timeoutMs: 60_000 });
  stream.call.send(Buffer.concat(Array(8).fill(frameMessage(Buffer.from("message")))), true);
  await Array.fromAsync(stream);
  expect(events.filter((event) => event === "message")).toHaveLength(8);
  expect(events.join(" ")).not.toContain("message ".repeat(4));
});

test("a message that waits for a larger one arrives although its window has grown meanwhile", async () => {
  const peer = rawClient((await startServer()).port, [[SETTING_ID.initialWindowBytes, 1_000_000]]);
  const send = (bytes: Buffer): void => {
    for (let at = 0; at < bytes.length; at += 16_000) peer.data(3, bytes.subarray(at, at + 16_000));
    peer.flush();
  };
  peer.out.appendWindowUpdate(0, 1_000_000);
  peer.headers(1, requestFields(CHAT));
  peer.data(1, lengthPrefixOf(1024 * 1024));
  peer.headers(3, requestFields(CHAT));
  send(Buffer.concat([frameMessage(Buffer.alloc(40_000)), lengthPrefixOf(30_000)]));
  await waitFor("the window has grown", () =>
    peer.received.some(({ type, streamId }) => type === FRAME_TYPE.windowUpdate && streamId === 3),
  );
  peer.out.appendResetStream(1, ERROR_CODE.cancel);
  send(Buffer.alloc(30_000));
  await waitFor("both messages are answered", () => peer.dataOf(3).length > 70_000);
});

test("a body in tiny frames counts with the memory that they take", async () => {
  const { port, server } = await startServer();
  const peer = rawClient(port);
  peer.headers(1, { ...requestFields("/"), "content-type": "application/json" });
  for (let n = 0; n < 1000; n += 1) peer.data(1, Buffer.alloc(5));
  peer.call(3, ECHO);
  peer.flush();
  await waitFor("the later call is answered", () => peer.dataOf(3).length > 0);
  expect(server.chargedMemoryBytes).toBeGreaterThan(100_000);
});

test("a call whose answer is not read does not keep its cancellation handler", async () => {
  const kept = Promise.withResolvers<unknown>();
  const { port } = await startServer({
    [HOLD]: createUnaryMethod((request, each) => {
      each.onCancelled = () => request;
      each.send(frameMessage(Buffer.alloc(0)));
      each.end();
      kept.resolve(each.onCancelled);
    }),
  });
  const peer = rawClient(port, [[SETTING_ID.initialWindowBytes, 0]]);
  peer.call(1, HOLD);
  peer.flush();
  expect(await kept.promise).toBeNull();
});

test.each(["left open", "reset"])(
  "a flood of calls that fail and are %s meets the limit of calls",
  async (then) => {
    let started = 0;
    const { server } = await startServer({
      [HOLD]: () => {
        started += 1;
        if (started === 2) Bun.sleepSync(6);
        throw new GrpcError(STATUS.permissionDenied, "");
      },
    });
    const socket = new Duplex({ read() {}, write: (_chunk, _encoding, done) => done() });
    onCleanUp(() => socket.destroy());
    server.serve(socket);
    const fields = Object.entries(requestFields(HOLD)).map(([name, value]) => new HeaderField(name, value));
    const block = new HeaderEncoder().encode([], fields);
    deliver(socket, (out) => {
      out.appendBytes(PREFACE);
      out.appendSettings([]);
      for (let id = 1; id < 2000; id += 2) {
        out.appendHeaders(id, block, true, 16_384);
        if (then === "reset") out.appendResetStream(id, ERROR_CODE.cancel);
      }
    });
    expect(started).toBeWithin(256, 258);
    await waitFor("all are answered", () => server.chargedMemoryBytes === 0);
  },
);

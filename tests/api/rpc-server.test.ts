import { connect as connectSocket, type Socket } from "node:net";
import { afterEach, expect, test } from "bun:test";
import { PREFACE } from "../../src/net/grpc/http2/connection.ts";
import { MemoryBudget } from "../../src/net/grpc/http2/memory-budget.ts";
import { SETTING_ID } from "../../src/net/grpc/http2/settings.ts";
import { STATUS } from "../../src/net/grpc/status.ts";
import { RpcClient } from "../../src/net/rpc-client.ts";
import { grpcErrorWithReason } from "../../src/net/wire/etcd-errors.ts";
import { RpcServer, type Handlers, type RpcServerOptions } from "../../src/api/rpc-server.ts";
import { encodeWtf8 } from "../../src/base/text.ts";
import { freePorts } from "../harness/free-ports.ts";
import { waitFor } from "../harness/waiting.ts";
import { rawClient } from "../net/grpc/raw-peer.ts";
import { closeAll } from "../net/grpc/serving.ts";
import { longTest } from "../long-test.ts";

const TIMEOUT_MS = 30_000;

const closers: (() => unknown)[] = [];

afterEach(async () => {
  for (const close of closers.splice(0).toReversed()) await close();
});

/** Starts a server that has only the handlers of this test. */
async function serve(handlers: Partial<Handlers<"KeyValueStore">>, options: RpcServerOptions = {}) {
  const port = await freePorts(1);
  const server = new RpcServer(options);
  server.addService("KeyValueStore", handlers as Handlers<"KeyValueStore">);
  await server.listen(["127.0.0.1"], port);
  closers.push(() => server.close());
  return { server, port };
}

function connect(port: number): RpcClient<"KeyValueStore"> {
  const client = new RpcClient("KeyValueStore", `127.0.0.1:${port}`);
  closers.push(() => client.close());
  return client;
}

function send(port: number, bytes: Uint8Array): Socket {
  const socket = connectSocket(port, "127.0.0.1");
  socket.on("error", () => {});
  closers.push(() => socket.destroy());
  socket.write(bytes);
  return socket.resume();
}

/** Keeps the event loop busy, as a slow handler would. */
function work(ms: number): void {
  const endMs = performance.now() + ms;
  while (performance.now() < endMs);
}

longTest("I3: requests of other servers do not wait behind a flood of client calls", async () => {
  const calls = 400;
  const served: string[] = [];
  const { port } = await serve({
    Get: async () => {
      served.push("client");
      work(1);
      return {};
    },
    ReadIndex: async () => {
      served.push("server");
      return {};
    },
  });
  const [peer, ...clients] = Array.from({ length: 5 }, () => connect(port));
  await peer?.call("ReadIndex", {}, TIMEOUT_MS);
  const flood = clients.flatMap((client) =>
    Array.from({ length: calls / clients.length }, () =>
      client.call("Get", { arg: encodeWtf8("k") }, TIMEOUT_MS),
    ),
  );
  await waitFor("the flood has begun", () => served.includes("client"));
  await peer?.call("ReadIndex", {}, TIMEOUT_MS);
  expect(served.lastIndexOf("server")).toBeLessThan(served.length);
  const before = served.length;
  await Promise.all(flood);
  expect(before).toBeLessThan(calls);
});

test("I2: bytes that are not HTTP close their connection, and disturb no other", async () => {
  const { port } = await serve({ ping: async () => ({ success: true }) });
  const client = connect(port);
  for (const bytes of [Buffer.alloc(100_000, "z"), Buffer.concat([PREFACE, Buffer.alloc(5000, 0xff)])]) {
    const socket = send(port, bytes);
    await waitFor("it is closed", () => socket.closed);
    expect(await client.call("ping", {}, TIMEOUT_MS)).toMatchObject({ success: true });
  }
});

test("I2: messages of several megabytes arrive unchanged in both directions", async () => {
  const { port } = await serve({ Get: async ({ arg }) => ({ value: Buffer.from(arg) }) });
  const text = "x".repeat(8_000_000);
  const { value } = await connect(port).call("Get", { arg: encodeWtf8(text) }, TIMEOUT_MS);
  expect(value.toString() === text).toBe(true);
});

longTest(
  "I3: a client that does not read large answers is closed when they leave too little memory",
  async () => {
    const { port } = await serve(
      {
        Get: async () => ({ value: Buffer.alloc(1024 * 1024) }),
        ping: async () => ({ success: true }),
      },
      { memoryBudget: new MemoryBudget(160 * 1024 * 1024) },
    );
    closers.push(closeAll);
    const peer = rawClient(port, [[SETTING_ID.initialWindowBytes, 0]]);
    for (let id = 1; id < 512; id += 2) peer.call(id, "/raft.KeyValueStore/Get");
    peer.flush();
    await waitFor("it is closed", () => peer.isClosed);
    expect(await connect(port).call("ping", {}, TIMEOUT_MS)).toMatchObject({ success: true });
  },
);

longTest("F4: a server that closes answers calls in flight, and cuts off those that do not end", async () => {
  const slow = Promise.withResolvers<object>();
  const received: string[] = [];
  const { server, port } = await serve({
    Get: ({ arg }) => {
      received.push(arg.toString());
      return arg.toString() === "slow" ? slow.promise : new Promise<object>(() => {});
    },
  });
  const [ended, stuck] = ["slow", "stuck"].map((key) =>
    connect(port)
      .call("Get", { arg: encodeWtf8(key) }, TIMEOUT_MS)
      .then(
        ({ value }) => value.toString(),
        (error: unknown) => error,
      ),
  );
  await waitFor("both calls are in flight", () => received.length === 2);
  const closed = server.close();
  slow.resolve({ value: Buffer.from("an answer") });
  expect(await ended).toBe("an answer");
  expect(await stuck).toMatchObject({ code: "unknownOutcome" });
  await closed;
});

test("the reason of an error reaches the caller beside its text", async () => {
  const refusal = grpcErrorWithReason("invalidToken", STATUS.unauthenticated, "reworded");
  const { port } = await serve({ ping: () => Promise.reject(refusal) });
  const client = new RpcClient("KeyValueStore", `127.0.0.1:${port}`);
  closers.push(() => client.close());
  expect(await client.call("ping", {}, TIMEOUT_MS).catch((error: unknown) => error)).toMatchObject({
    code: "permissionDenied",
    cause: { message: "reworded", reason: "invalidToken" },
  });
});

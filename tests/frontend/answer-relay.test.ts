/** A frontend takes large answers from its servers only when their clients have room. */
import { afterEach, beforeEach, expect, test } from "bun:test";
import { NO_CREDENTIALS_AUTHENTICATOR } from "../../src/auth/identity.ts";
import { integerTag, MessageCursor } from "../../src/base/protobuf/message-cursor.ts";
import { encodeMessage } from "../../src/base/protobuf/message-writer.ts";
import { CurrentCluster } from "../../src/routing/calls/current-cluster.ts";
import { revisionOfRetriedRead } from "../../src/api/etcd/kv/repeated-read.ts";
import { RpcServer } from "../../src/api/rpc-server.ts";
import { etcdRoutes } from "../../src/frontend/etcd-routes.ts";
import { nativeRoutes } from "../../src/frontend/native-routes.ts";
import { Router } from "../../src/frontend/router.ts";
import type { ClientCall } from "../../src/net/grpc/client/client-call.ts";
import { GrpcClient } from "../../src/net/grpc/client/client.ts";
import { frameMessage, LENGTH_PREFIX_BYTES, lengthPrefixOf } from "../../src/net/grpc/message.ts";
import type { ServerCall } from "../../src/net/grpc/server/server-call.ts";
import { createStreamingMethod } from "../../src/net/grpc/server/streaming-method.ts";
import { createUnaryMethod } from "../../src/net/grpc/server/unary-method.ts";
import { OK_REPLY } from "../../src/routing/calls/frontend-reply.ts";
import { services } from "../../src/net/wire/definition.ts";
import { etcdError } from "../../src/net/wire/etcd-errors.ts";
import { ANSWER_LOST_ERROR } from "../../src/net/wire/write-errors.ts";
import { freePorts } from "../harness/free-ports.ts";
import { waitFor } from "../harness/waiting.ts";
import { FakeCluster } from "./fake-store.ts";
import { longTest } from "../long-test.ts";

const RANGE = "/etcdserverpb.KV/Range";
const TXN = "/etcdserverpb.KV/Txn";
const PUT = "/etcdserverpb.KV/Put";
const WATCH = "/etcdserverpb.Watch/Watch";
const MIB = 1024 * 1024;
const KEY = encodeMessage([[1, "k"]]);
const READING_TXN = encodeMessage([[2, encodeMessage([[1, KEY]])]]);
const WRITING_TXN = encodeMessage([[2, encodeMessage([[2, KEY]])]]);

let fakes: FakeCluster;
let current: CurrentCluster;
let frontend: RpcServer;
let address: string;
let clients: GrpcClient[];
/** The bytes of the pieces that the servers have made for calls which were not cancelled. */
let madeBytes: number;

beforeEach(async () => {
  fakes = await FakeCluster.start(2);
  fakes.store(0).lead(1);
  current = new CurrentCluster(NO_CREDENTIALS_AUTHENTICATOR);
  current.set(fakes.cluster);
  const limits = { maxKeyBytes: 64, maxValueBytes: 1024, maxPendingBytes: MIB };
  frontend = new RpcServer();
  const router = new Router({ currentCluster: current, limits, requestTimeoutMs: 60_000 });
  frontend.addMethods(etcdRoutes(router, frontend.queue, { port: 8001, isEncrypted: false }));
  frontend.addMethods(nativeRoutes(router, frontend.queue));
  const port = await freePorts(1);
  await frontend.listen(["127.0.0.1"], port);
  address = `127.0.0.1:${port}`;
  clients = [];
  madeBytes = 0;
});

afterEach(async () => {
  for (const client of clients) client.close();
  await frontend.close();
  current.set(null);
  await fakes[Symbol.asyncDispose]();
});

function connect(): GrpcClient {
  const client = new GrpcClient(address, { maxMessageBytes: Infinity, streamWindowBytes: 16 * 1024 });
  clients.push(client);
  return client;
}

/** A call whose client takes one window of the answer, and the rest only in `read`. */
class SlowCall {
  readonly call: ClientCall;
  readonly chunks: Buffer[] = [];
  readonly #ended = Promise.withResolvers<string | null>();
  #isReading = false;

  constructor(client: GrpcClient, path: string, request: Buffer) {
    this.call = client.call(path, { timeoutMs: Infinity }, this);
    this.call.send(frameMessage(request), true);
  }

  /** Resolves to "whole" if the answer is `expected`, or to the error. */
  async read(expected: Buffer): Promise<string> {
    this.#isReading = true;
    this.call.replenishWindow();
    const error = await this.#ended.promise;
    return error ?? (Buffer.concat(this.chunks.splice(0)).equals(frameMessage(expected)) ? "whole" : "wrong");
  }

  onRawBytes(bytes: Buffer): void {
    this.chunks.push(bytes);
    if (this.#isReading) this.call.replenishWindow();
  }

  onCallEnded({ error }: { readonly error: Error | null }): void {
    this.#ended.resolve(error?.message ?? null);
  }

  onMessage(): void {}

  onDrained(): void {}
}

function responseOf(bytes: number, memberId = 1, filler = "0123456"): Buffer {
  const header = encodeMessage([
    [2, memberId],
    [3, 42],
  ]);
  return encodeMessage([
    [1, header],
    [2, Buffer.alloc(bytes, filler)],
  ]);
}

function sendInPieces(call: ServerCall, response: Buffer): void {
  let takenBytes = 0;
  function* pieces(): Generator<Buffer> {
    for (; takenBytes < response.length;) {
      const piece = response.subarray(takenBytes, takenBytes + MIB / 4);
      takenBytes += piece.length;
      madeBytes += piece.length;
      yield piece;
    }
  }
  const release = (): void => void (madeBytes -= takenBytes < response.length ? takenBytes : 0);
  call.sendChunked({ byteLength: response.length, chunks: pieces(), release });
}

function serve(id: number, path: string, response: Buffer): void {
  const method = createUnaryMethod((_, call) => {
    sendInPieces(call, response);
    call.end();
  });
  fakes.store(id).addMethods([[path, method]]);
}

/** Resolves when the servers have begun to answer, and have stopped. */
async function serversStop(): Promise<void> {
  let before = 0;
  await waitFor("the servers stop", async () => {
    await Bun.sleep(100);
    const hasStopped = before > 0 && madeBytes === before;
    before = madeBytes;
    return hasStopped;
  });
}

longTest.each([
  ["gets", RANGE, KEY, 24, 3],
  ["long ranges", RANGE, KEY, 10, 8],
  ["transactions that read", TXN, READING_TXN, 10, 8],
  ["transactions that write", TXN, WRITING_TXN, 3, 16],
] as const)(
  "I4: unread %s stay at the server, and delay no other call",
  async (_, path, request, count, mebibytes) => {
    const response = responseOf(mebibytes * MIB);
    serve(0, path, response);
    serve(0, PUT, KEY);
    const client = connect();
    const calls = Array.from({ length: count }, () => new SlowCall(client, path, request));
    await serversStop();
    expect(madeBytes).toBeLessThan(16 * MIB);
    expect(await new SlowCall(client, PUT, KEY).read(KEY)).toBe("whole");
    expect(await new SlowCall(connect(), path, request).read(response)).toBe("whole");
    expect(await Promise.all(calls.map((call) => call.read(response)))).toEqual(calls.map(() => "whole"));
  },
);

longTest("I4: unread gets of the original API wait for room, and are all answered", async () => {
  const value = Buffer.alloc(MIB, "v");
  fakes.store(0).onGet = async () => ({ value, found: true });
  const client = connect();
  const calls = Array.from({ length: 24 }, () => new SlowCall(client, "/raft.FrontEnd/Get", KEY));
  const begun = (): number => calls.filter(({ chunks }) => chunks.length > 0).length;
  await waitFor("an answer begins", () => begun() > 0);

  const reply = services.FrontEnd["Get"]?.frameResponse({ ...OK_REPLY, value, found: true }) ?? KEY;
  const expected = Buffer.from(reply.subarray(LENGTH_PREFIX_BYTES));
  expect(await new SlowCall(connect(), "/raft.FrontEnd/Get", KEY).read(expected)).toBe("whole");
  expect(begun()).toBeLessThan(calls.length);
  expect(await Promise.all(calls.map((call) => call.read(expected)))).toEqual(calls.map(() => "whole"));
});

longTest("calls that are cancelled give their room back", async () => {
  const response = responseOf(3 * MIB);
  serve(0, RANGE, response);
  const client = connect();
  const calls = Array.from({ length: 6 }, () => new SlowCall(client, RANGE, KEY));
  await serversStop();
  for (const { call } of calls) call.cancel();
  expect(await new SlowCall(client, RANGE, KEY).read(response)).toBe("whole");
});

longTest("I4: a large event for many unread watch streams stays at the server", async () => {
  const event = encodeMessage([[11, encodeMessage([[2, encodeMessage([[5, Buffer.alloc(2 * MIB)]])]])]]);
  const serveWatch = createStreamingMethod(async ({ call }) => sendInPieces(call, event));
  fakes.store(0).addMethods([[WATCH, serveWatch]]);
  const client = connect();
  const calls = Array.from({ length: 40 }, () => new SlowCall(client, WATCH, Buffer.alloc(0)));
  await serversStop();
  expect(calls.filter(({ chunks }) => chunks.length > 0).length).toBeLessThan(20);
  expect(await Promise.all(calls.map((call) => call.read(event)))).toEqual(calls.map(() => "whole"));
});

/** Lets server 0 send the beginning of a response and lose the leadership. */
function failAfter(bytes: number, path: string, response: Buffer): void {
  const method = createUnaryMethod((_, call) => {
    if (fakes.store(0).role !== "leader") throw etcdError("server stopped");
    call.send(lengthPrefixOf(response.length));
    call.send(response.subarray(0, bytes));
    void call.whenDrained().then(() => {
      if (!call.isOver) {
        fakes.store(0).role = "follower";
        fakes.store(1).lead(2);
      }
      return call.fail(etcdError("server stopped"));
    });
  });
  fakes.store(0).addMethods([[path, method]]);
}

test("an answer of up to 4 MiB comes from the next leader if the first is lost within it", async () => {
  const response = responseOf(3 * MIB, 2);
  failAfter(2 * MIB, TXN, responseOf(3 * MIB));
  serve(1, TXN, response);
  expect(await new SlowCall(connect(), TXN, READING_TXN).read(response)).toBe("whole");
});

longTest.each([
  ["continues at the next leader, at the same revision", "0123456", "whole"],
  ["fails if the next leader sends other bytes", "x", ANSWER_LOST_ERROR.message],
])("a long range %s", async (_, filler, outcome) => {
  const response = responseOf(6 * MIB);
  failAfter(3 * MIB, RANGE, response);
  const revisions: number[] = [];
  const method = createUnaryMethod((request, call) => {
    const cursor = new MessageCursor(request);
    revisions.push(cursor.seekToTag(integerTag(4)) ? cursor.readInteger() : 0);
    sendInPieces(call, responseOf(6 * MIB, 1000, filler));
    call.end();
  });
  fakes.store(1).addMethods([[RANGE, method]]);
  expect(await new SlowCall(connect(), RANGE, KEY).read(response)).toBe(outcome);
  expect(revisions).toEqual([42]);
});

longTest("a long transaction that reads continues at the next leader, at the same revision", async () => {
  const response = responseOf(6 * MIB);
  failAfter(3 * MIB, TXN, response);
  const method = createUnaryMethod((request, call) => {
    sendInPieces(call, responseOf(revisionOfRetriedRead(request) === 42 ? 6 * MIB : 0, 1000));
    call.end();
  });
  fakes.store(1).addMethods([[TXN, method]]);
  expect(await new SlowCall(connect(), TXN, READING_TXN).read(response)).toBe("whole");
});

longTest("any other long read comes whole from the next leader", async () => {
  const path = "/etcdserverpb.Lease/LeaseLeases";
  const response = responseOf(7 * MIB, 2, "x");
  failAfter(3 * MIB, path, responseOf(6 * MIB));
  serve(1, path, response);
  expect(await new SlowCall(connect(), path, Buffer.alloc(0)).read(response)).toBe("whole");
});

longTest("I3: such a read is not gathered beyond 64 MiB, so it fails with its server", async () => {
  const path = "/etcdserverpb.Lease/LeaseLeases";
  const response = responseOf(64 * MIB);
  failAfter(3 * MIB, path, response);
  serve(1, path, response);
  expect(await new SlowCall(connect(), path, Buffer.alloc(0)).read(response)).toBe(ANSWER_LOST_ERROR.message);
});

longTest("a long range continues at the next leader if its server falls silent", async () => {
  const response = responseOf(6 * MIB);
  const freeze = createUnaryMethod((_, call) => {
    call.send(lengthPrefixOf(response.length));
    call.send(response.subarray(0, 3 * MIB));
    void call.whenDrained().then(() => {
      if (call.isOver) return call.end();
      fakes.store(0).role = "follower";
      fakes
        .store(0)
        .addMethods([[RANGE, createUnaryMethod((__, next) => next.fail(etcdError("server stopped")))]]);
      return fakes.store(1).lead(2);
    });
  });
  fakes.store(0).addMethods([[RANGE, freeze]]);
  serve(1, RANGE, response);
  expect(await new SlowCall(connect(), RANGE, KEY).read(response)).toBe("whole");
});

test("C2: a long answer to a write that is cut off is an unknown outcome", async () => {
  const response = responseOf(6 * MIB);
  failAfter(3 * MIB, TXN, response);
  expect(await new SlowCall(connect(), TXN, WRITING_TXN).read(response)).toBe(ANSWER_LOST_ERROR.message);
});

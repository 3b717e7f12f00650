/** How calls of etcd's clients reach the leader, and what the clients get when there is none. */
import { afterEach, beforeEach, expect, test } from "bun:test";
import { NO_CREDENTIALS_AUTHENTICATOR } from "../../src/auth/identity.ts";
import { encodeMessage } from "../../src/base/protobuf/message-writer.ts";
import { CurrentCluster } from "../../src/routing/calls/current-cluster.ts";
import { etcdRoutes } from "../../src/frontend/etcd-routes.ts";
import { Router } from "../../src/frontend/router.ts";
import { GrpcClient } from "../../src/net/grpc/client/client.ts";
import { ClientStream } from "../../src/net/grpc/client/client-stream.ts";
import { frameMessage } from "../../src/net/grpc/message.ts";
import type { ServerCall } from "../../src/net/grpc/server/server-call.ts";
import {
  createStreamingMethod,
  type ServerStreamHandler,
} from "../../src/net/grpc/server/streaming-method.ts";
import { createUnaryMethod } from "../../src/net/grpc/server/unary-method.ts";
import { MAX_MESSAGE_BYTES } from "../../src/net/wire/definition.ts";
import { GUARANTEED_CALLS_PER_CONNECTION, RpcServer } from "../../src/api/rpc-server.ts";
import { argumentError, etcdError } from "../../src/net/wire/etcd-errors.ts";
import { freePorts } from "../harness/free-ports.ts";
import { waitFor } from "../harness/waiting.ts";
import { bytes, EtcdApi, failure, type Response } from "../conformance/any-etcd/etcd-api.ts";
import { longTest } from "../long-test.ts";
import { FakeCluster } from "./fake-store.ts";

const RANGE = "/etcdserverpb.KV/Range";
const PUT = "/etcdserverpb.KV/Put";
const WATCH = "/etcdserverpb.Watch/Watch";
const LOCK = "/v3lockpb.Lock/Lock";

/** The frontend gives up after a second. */
const WITHOUT_DEADLINE = { timeoutMs: Infinity };

let fakes: FakeCluster;
let current: CurrentCluster;
let frontend: RpcServer;
let address: string;
let client: EtcdApi;

beforeEach(async () => {
  fakes = await FakeCluster.start(2);
  fakes.store(0).lead(1);
  current = new CurrentCluster(NO_CREDENTIALS_AUTHENTICATOR);
  current.set(fakes.cluster);
  const limits = { maxKeyBytes: 64, maxValueBytes: 1024, maxPendingBytes: 1 << 20 };
  const router = new Router({ currentCluster: current, limits, requestTimeoutMs: 1000 });
  frontend = new RpcServer();
  frontend.addMethods(etcdRoutes(router, frontend.queue, { port: 8001, isEncrypted: false }));
  const port = await freePorts(1);
  await frontend.listen(["127.0.0.1"], port);
  address = `127.0.0.1:${port}`;
  client = new EtcdApi(address);
});

afterEach(async () => {
  client.close();
  await frontend.close();
  current.set(null);
  await fakes[Symbol.asyncDispose]();
});

/** Serves a method with one request at a fake server. */
function serve(id: number, path: string, answer: (call: ServerCall, request: Buffer) => void): void {
  fakes.store(id).addMethods([[path, createUnaryMethod((request, call) => answer(call, request))]]);
}

function serveStream(id: number, path: string, run: ServerStreamHandler): void {
  fakes.store(id).addMethods([[path, createStreamingMethod(run)]]);
}

function succeed(call: ServerCall): void {
  call.send(frameMessage(Buffer.alloc(0)));
  call.end();
}

test("without a cluster, every call is answered at once", async () => {
  current.set(null);
  const failures = ["KV/Put", "KV/Range", "KV/Txn", "Lease/LeaseGrant", "Lock/Lock"].map((name) =>
    failure(client.call(name)),
  );
  for (const each of failures) expect(await each).toBe("14 etcdserver: no leader");
  expect(await failure(client.watch().create("k"))).toBe("14 etcdserver: no leader");
});

longTest("without a leader, calls end with the errors of etcd", async () => {
  fakes.store(0).role = "follower";
  const calls = ["KV/Range", "KV/Put"].map((name) => client.call(name, {}, WITHOUT_DEADLINE));
  expect(await Promise.all(calls.map(failure))).toEqual([
    "14 etcdserver: request timed out",
    "4 context deadline exceeded",
  ]);
});

longTest("without a leader, any server answers a read that may be old", async () => {
  serve(0, RANGE, succeed);
  await client.call("KV/Range", { serializable: true });
  // A leader that does not respond is not waited for.
  await fakes.store(0).close();
  serve(1, RANGE, succeed);
  serve(1, "/etcdserverpb.Maintenance/Status", succeed);
  await client.call("KV/Range", { serializable: true });
  await client.call("Maintenance/Status");
  expect(await failure(client.call("KV/Range", {}, WITHOUT_DEADLINE))).toContain("request timed out");
});

longTest("with hasleader, a watch ends when there is no leader", async () => {
  fakes.store(0).role = "follower";
  expect(await failure(client.watch({ hasleader: "true" }).create("k"))).toContain(
    "14 etcdserver: no leader",
  );
});

test("C1: a write has the same ids at the next leader, and what that one refuses is certain", async () => {
  const calls: unknown[] = [];
  const note = ({ metadata }: ServerCall): unknown =>
    calls.push(metadata.find(([name]) => name === "raftkv-call"));
  serve(0, PUT, (call) => {
    note(call);
    fakes.store(0).role = "follower";
    fakes.store(1).lead(2);
    call.fail(etcdError("leader changed"));
  });
  serve(1, PUT, (call) => {
    note(call);
    call.fail(etcdError("requested lease not found"));
  });
  expect(await failure(client.put("k"))).toContain("5 etcdserver: requested lease not found");
  expect(calls).toEqual([calls[0], calls[0]]);
});

test("C2: when the answer to a repeated write is lost, the client learns it at once", async () => {
  let calls = 0;
  const lost = "request timed out, possibly due to previous leader failure";
  serve(0, PUT, (call) => {
    calls += 1;
    call.fail(etcdError(calls === 1 ? "leader changed" : lost));
  });
  expect(await failure(client.put("k"))).toContain(`14 etcdserver: ${lost}`);
  expect(calls).toBe(2);
});

test("C2: a write that the next leader does not look at may have taken effect", async () => {
  let calls = 0;
  serve(0, PUT, (call) => {
    calls += 1;
    call.fail(etcdError(calls === 1 ? "leader changed" : "too many requests"));
  });
  expect(await failure(client.put("k"))).toContain("possibly due to previous leader failure");
  calls = 1;
  expect(await failure(client.put("k"))).toContain("8 etcdserver: too many requests");
});

test.each([
  ["KV/Put", {}, "permission denied"],
  ["KV/Txn", {}, "invalid auth token"],
  ["KV/Txn", {}, "too many operations in txn request"],
  ["KV/Put", {}, "mvcc: database space exceeded"],
  ["Auth/AuthEnable", {}, "user name is empty"],
  ["Cluster/MemberRemove", {}, "member not found"],
  ["Cluster/MemberAdd", {}, "Peer URLs already exists"],
  ["Maintenance/Alarm", { action: 1 }, "permission denied"],
  ["Lock/Lock", { lease: 7 }, "permission denied"],
] as const)("C8: %s %j is not refused with '%s' after a doubtful attempt", async (name, request, refusal) => {
  let calls = 0;
  serve(0, name === "Lock/Lock" ? LOCK : `/etcdserverpb.${name}`, (call) => {
    calls += 1;
    call.fail(etcdError(calls === 1 ? "request timed out" : refusal));
  });
  expect(await failure(client.call(name, request))).toContain("14 etcdserver: request timed out");
  expect(calls).toBe(2);
  expect(await failure(client.call(name, request))).toContain(refusal);
});

test.each([
  ["KV/Txn", etcdError("duplicate key given in txn request")],
  ["KV/Txn", argumentError("invalid sort option")],
  ["KV/Put", argumentError("key is not provided")],
  ["KV/Put", argumentError("value is provided")],
  ["KV/Put", argumentError("lease is provided")],
  ["Lease/LeaseGrant", etcdError("too large lease TTL")],
  ["Auth/RoleAdd", etcdError("role name is empty")],
] as const)(
  "C8: a %s that no member accepts gets its error after a doubtful attempt",
  async (name, error) => {
    let calls = 0;
    serve(0, `/etcdserverpb.${name}`, (call) =>
      call.fail(++calls === 1 ? etcdError("request timed out") : error),
    );
    expect(await failure(client.call(name, {}))).toContain(`${error.status} ${error.message}`);
  },
);

test("a read gets its refusal also after a lost attempt", async () => {
  let calls = 0;
  serve(0, RANGE, (call) => call.fail(etcdError(++calls === 1 ? "request timed out" : "permission denied")));
  expect(await failure(client.call("KV/Range"))).toContain("permission denied");
});

longTest("I4: a put is answered while more than a thousand watches on its connection stay open", async () => {
  let openWatches = 0;
  serveStream(0, WATCH, async (stream) => {
    openWatches += 1;
    try {
      for await (const _ of stream) await stream.send(frameMessage(Buffer.from([24, 1])));
    } finally {
      openWatches -= 1;
    }
  });
  serve(0, PUT, succeed);
  const watches = Array.from({ length: 1.2 * GUARANTEED_CALLS_PER_CONNECTION }, () => client.watch());
  await Promise.all(watches.map((watch) => watch.create("k")));
  await client.call("KV/Put");
  expect(openWatches).toBe(watches.length);
  client.close();
});

test("I4: a client that never reads stops its server, and costs little memory", async () => {
  const event = encodeMessage([[2, encodeMessage([[5, Buffer.alloc(16 * 1024)]])]]);
  const part = frameMessage(encodeMessage([[11, event]]));
  let sentBytes = 0;
  serveStream(0, WATCH, async (stream) => {
    for (;;) {
      await stream.send(part);
      sentBytes += part.length;
    }
  });
  const silent = new GrpcClient(address, { maxMessageBytes: Infinity, streamWindowBytes: 1024 });
  const { call } = new ClientStream(silent, WATCH, { timeoutMs: Infinity });
  let before = 0;
  await waitFor("the server stops", async () => {
    await Bun.sleep(200);
    const hasStopped = before > 0 && sentBytes === before;
    before = sentBytes;
    return hasStopped;
  });
  expect(sentBytes).toBeLessThan(256 * 1024);
  call.cancel();
  silent.close();
});

test("a client without a lease has the same one at each leader", async () => {
  const requests: string[] = [];
  serve(0, "/etcdserverpb.Lease/LeaseGrant", (call) => {
    call.send(frameMessage(Buffer.from([16, 77])));
    call.end();
  });
  for (const id of [0, 1]) {
    serve(id, LOCK, (call, request) => {
      requests.push(request.toString("hex"));
      if (id === 1) return succeed(call);
      fakes.store(0).role = "follower";
      fakes.store(1).lead(2);
      call.fail(etcdError("leader changed"));
    });
  }
  await client.call("Lock/Lock", { name: bytes("l") });
  expect(requests).toEqual(["0a016c104d", "0a016c104d"]);
});

longTest("an answer may be larger than any request", async () => {
  const value = Buffer.alloc(MAX_MESSAGE_BYTES + 1, "v");
  serve(0, RANGE, (call) => call.reply(encodeMessage([[2, encodeMessage([[5, value]])]])));
  const { kvs } = await client.call("KV/Range");
  expect(kvs[0]?.value.equals(value)).toBe(true);
});

longTest("watches end when their cluster is replaced", async () => {
  serveStream(0, WATCH, async (stream) => {
    for await (const _ of stream) await stream.send(frameMessage(Buffer.from([24, 1])));
  });
  const watch = client.watch();
  await watch.create("k");
  current.set("changing");
  await fakes.store(0).close();
  current.set(null);
  expect(await watch.stream.next()).toMatchObject({ canceled: true, compact_revision: "1" });
  expect(await failure(watch.next())).toBe("14 etcdserver: server stopped");
});

longTest("a write is not sent after its client has given up", async () => {
  const keys: string[] = [];
  serve(0, PUT, (call, request) => {
    keys.push(request.toString());
    succeed(call);
  });
  fakes.store(0).role = "follower";
  const abort = new AbortController();
  const first = client.call("KV/Put", { key: bytes("1") }, { signal: abort.signal });
  const second = client.call("KV/Put", { key: bytes("2") });
  // The calls of a connection arrive in order.
  await failure(client.call("Maintenance/Status"));
  abort.abort();
  await failure(first);
  await failure(client.call("Maintenance/Status"));
  fakes.store(0).role = "leader";
  await second;
  expect(keys).toEqual([expect.stringContaining("2")]);
});

test("a client that gives up ends its call at the server", async () => {
  for (const [path, name] of [
    [LOCK, "Lock/Lock"],
    [RANGE, "KV/Range"],
  ] as const) {
    const begun = Promise.withResolvers<void>();
    const ended = Promise.withResolvers<void>();
    serveStream(0, path, async (stream) => {
      begun.resolve();
      await stream.whenAborted();
      ended.resolve();
    });
    const abort = new AbortController();
    const call = client.call(name, { lease: 1 }, { signal: abort.signal });
    await begun.promise;
    abort.abort();
    expect(await failure(call)).toStartWith("1 ");
    await ended.promise;
    // Other calls need not look for a leader.
    expect(await current.connection?.waitForLeader(0)).toEqual({ id: 0, term: 1 });
  }
});

longTest("a client that gives up while there is no leader loses its place at the next one", async () => {
  serve(0, LOCK, (call) => {
    fakes.store(0).role = "follower";
    call.fail(etcdError("leader changed"));
  });
  const requests: string[] = [];
  let hasLeft = false;
  serveStream(1, LOCK, async (stream) => {
    stream.signal.addEventListener("abort", () => (hasLeft = true));
    for await (const request of stream) requests.push(request.toString("hex"));
  });
  const lock = client.call("Lock/Lock", { name: bytes("l"), lease: 7 }, { timeoutMs: 1000 });
  expect(await failure(lock)).toContain("4 ");
  fakes.store(1).lead(2);
  await waitFor("the client leaves", () => hasLeft);
  expect(requests).toEqual(["0a016c1007"]);
});

test("renewals that arrive together are sent together, and those without an answer again", async () => {
  const requests: number[][] = [[], []];
  for (const id of [0, 1]) {
    serveStream(id, "/etcdserverpb.Lease/LeaseKeepAlive", async (stream) => {
      for await (const request of stream) {
        requests[id]?.push(request.at(-1) ?? 0);
        // The first server answers only the first request, and dies after the third.
        if (id === 1 || requests[0]?.length === 1) {
          await stream.send(frameMessage(Buffer.concat([Buffer.from([16]), request.subarray(1)])));
        } else if (requests[0]?.length === 3) {
          fakes.store(0).role = "follower";
          fakes.store(1).lead(2);
          throw etcdError("server stopped");
        }
      }
    });
  }
  const renewals = client.stream<Response>("Lease/LeaseKeepAlive");
  for (const id of [5, 6, 7]) renewals.send({ ID: id });
  renewals.end();
  const answers = [await renewals.next(), await renewals.next(), await renewals.next()];
  expect(answers.map(({ ID }) => ID)).toEqual(["5", "6", "7"]);
  expect(requests).toEqual([
    [5, 6, 7],
    [6, 7],
  ]);
  expect(await failure(renewals.next())).toBe("the call has ended");
});

/** A response that has begun when it meets a lost value still tells its client the key (G6). */
import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import { connect } from "node:net";
import { text } from "node:stream/consumers";
import { ResponseHeaderEncoder } from "../../../src/api/etcd/header.ts";
import { kvService } from "../../../src/api/etcd/kv/kv-service.ts";
import { createWatchMethod } from "../../../src/api/etcd/watch/watch-service.ts";
import type { EtcdContext } from "../../../src/api/etcd/context.ts";
import { jsonGateway } from "../../../src/api/http/json-gateway.ts";
import { RpcServer } from "../../../src/api/rpc-server.ts";
import { NO_CREDENTIALS_AUTHENTICATOR } from "../../../src/auth/identity.ts";
import { RaftKvError } from "../../../src/base/errors.ts";
import { encodeMessage } from "../../../src/base/protobuf/message-writer.ts";
import { CurrentCluster } from "../../../src/routing/calls/current-cluster.ts";
import type { KvStateMachine } from "../../../src/engine/kv/state-machine.ts";
import { WatchHub } from "../../../src/engine/watch/watch-hub.ts";
import { etcdRoutes } from "../../../src/frontend/etcd-routes.ts";
import { Router } from "../../../src/frontend/router.ts";
import { GrpcClient } from "../../../src/net/grpc/client/client.ts";
import { frameMessage, LENGTH_PREFIX_BYTES } from "../../../src/net/grpc/message.ts";
import { FairScheduler } from "../../../src/net/grpc/server/turn-queue.ts";
import { STATUS, type GrpcError } from "../../../src/net/grpc/status.ts";
import { RPC } from "../../../src/net/methods.ts";
import { DEFAULT_REQUEST_LIMITS } from "../../../src/net/requests/request-limits.ts";
import { EtcdApi, failure, prefix } from "../../conformance/any-etcd/etcd-api.ts";
import { freePorts } from "../../harness/free-ports.ts";
import { machineAfter } from "../../engine/kv/machines.ts";
import { put } from "../../engine/node/node-cluster.ts";
import { VirtualClock } from "../../engine/node/virtual-clock.ts";
import { FakeCluster } from "../../frontend/fake-store.ts";
import { EVERY_RIGHT } from "../every-right.ts";
import { longTest } from "../../long-test.ts";

const NAMES_KEY = /^15 the value of key "k9" .* no member has a copy/;
const LOST_BYTES = 20_000;
const ALL_KEYS = encodeMessage([
  [1, "k"],
  [2, "l"],
]);

let cleanup: AsyncDisposableStack;
let address: string;
let api: EtcdApi;

/** Returns a store with more data than a frontend gathers. Only a read shows that its last value is lost. */
function damagedMachine(): KvStateMachine {
  const intact = Array.from({ length: 9 }, (_, n) => put(`k${n}`, "v".repeat(600_000)));
  const machine = machineAfter([...intact, put("k9", "v".repeat(LOST_BYTES))]);
  const { segments } = machine.store;
  for (const segment of segments.all()) {
    const read = segment.readValue.bind(segment);
    segment.readValue = (target, at, length, ...rest) => {
      if (length === LOST_BYTES) throw new RaftKvError("corruption", "wrong checksum");
      read(target, at, length, ...rest);
    };
  }
  segments.damagedValues.onDamageFound = () =>
    setImmediate(() => {
      for (const damaged of segments.damagedValues.unrepaired.values()) {
        damaged.intactCopySearchState = "lost";
        damaged.notifyWaiters();
      }
    });
  return machine;
}

async function startMember(): Promise<FakeCluster> {
  const [machine, queue, clock] = [damagedMachine(), new FairScheduler(), new VirtualClock()];
  const context = {
    machine,
    queue,
    clock,
    watchHub: new WatchHub(machine, undefined, { clock, add: (task) => queue.add(task) }),
    headerEncoder: new ResponseHeaderEncoder("c", 0, () => 1),
    requestLimits: DEFAULT_REQUEST_LIMITS,
    authorizer: EVERY_RIGHT,
    hasLeader: () => true,
    access: {
      registerHandlerToRunOnLeader: () => {},
      waitForRestartCatchUp: async () => {},
      prepareLinearizableRead: async () => {},
      writeAndRespond: async (
        _call: unknown,
        content: object,
        respond: (...result: unknown[]) => unknown,
      ) => {
        const result = machine.apply(machine.appliedIndex + 1, {
          ...content,
          request: null,
          routed: null,
          maxResultKeys: 100,
        } as never);
        return respond({ revision: machine.revision }, result.kind === "applied" ? result.long : undefined);
      },
      runLinearizableRead: async (_call: unknown, _needs: unknown, read: () => unknown) => read(),
    },
  };
  const fakes = cleanup.use(await FakeCluster.start(1));
  fakes.store(0).lead(1);
  fakes
    .store(0)
    .addMethods([
      ...kvService(context as unknown as EtcdContext),
      [RPC.Watch.Watch.path, createWatchMethod(context)],
    ]);
  return fakes;
}

async function startFrontend({ cluster }: FakeCluster): Promise<string> {
  const current = new CurrentCluster(NO_CREDENTIALS_AUTHENTICATOR);
  current.set(cluster);
  cleanup.defer(() => void current.set(null));
  const limits = { maxKeyBytes: 64, maxValueBytes: 1024, maxPendingBytes: 1_000_000 };
  const http = jsonGateway((connection) => frontend.serve(connection));
  const frontend: RpcServer = cleanup.adopt(new RpcServer({ http }), (server) => server.close());
  frontend.addMethods(
    etcdRoutes(new Router({ currentCluster: current, limits, requestTimeoutMs: 60_000 }), frontend.queue, {
      port: 8001,
      isEncrypted: false,
    }),
  );
  const port = await freePorts(1);
  await frontend.listen(["127.0.0.1"], port);
  return `127.0.0.1:${port}`;
}

/** Resolves to the error that grpc-go reports: it ignores a status that arrives within a message. */
async function callAsGo(path: string, request: Buffer): Promise<string> {
  const client = cleanup.adopt(new GrpcClient(address, { maxMessageBytes: Infinity }), (each) =>
    each.close(),
  );
  const chunks: Buffer[] = [];
  const end = Promise.withResolvers<GrpcError | null>();
  const call = client.call(
    path,
    { timeoutMs: 60_000, metadata: [["user-agent", "grpc-go/1.76.0"]] },
    {
      onRawBytes(bytes) {
        chunks.push(bytes);
        call.replenishWindow();
      },
      onCallEnded: ({ error }) => end.resolve(error),
      onMessage() {},
      onDrained() {},
    },
  );
  call.send(frameMessage(request), true);
  const error = await end.promise;
  const received = Buffer.concat(chunks);
  let at = 0;
  while (at < received.length) at += LENGTH_PREFIX_BYTES + received.readUInt32BE(at + 1);
  return at > received.length && error?.status === STATUS.dataLoss
    ? "13 unexpected EOF"
    : `${error?.status} ${error?.message}`;
}

function watchOf(key: string): Buffer {
  const creation = encodeMessage([
    [1, key],
    [2, "l"],
    [3, 1],
  ]);
  return encodeMessage([[1, creation]]);
}

describe.each(["member", "frontend"])("G6: at a %s", (target) => {
  beforeEach(async () => {
    cleanup = new AsyncDisposableStack();
    const fakes = await startMember();
    address = target === "member" ? fakes.addressOf(0) : await startFrontend(fakes);
    api = cleanup.adopt(new EtcdApi(address), (each) => each.close());
  });
  afterEach(() => cleanup.disposeAsync());

  longTest.each<[string, () => Promise<unknown>]>([
    ["Range of one key", () => api.call("KV/Range", prefix("k9"))],
    ["Range", () => api.call("KV/Range", prefix("k"))],
    ["RangeStream", () => api.rangeStream(prefix("k"))],
    ["Txn", () => api.call("KV/Txn", { success: [{ request_range: prefix("k") }] })],
    [
      "Watch",
      () => {
        const watch = api.watch();
        watch.ask("k9", { start_revision: 1 });
        return watch.events(1);
      },
    ],
  ])("the first %s that meets a lost value names its key", async (_, call) => {
    expect(await failure(call())).toMatch(NAMES_KEY);
  });

  test("C8: a write that meets a lost value says that it has taken effect", async () => {
    expect(await failure(api.call("KV/DeleteRange", { ...prefix("k"), prev_kv: true }))).toMatch(
      /^14 the write has taken effect, but the value of key "k9"/,
    );
  });

  if (target === "frontend") {
    longTest.each([
      ["range", '15,"message":"'],
      ["deleterange", '14,"message":"the write has taken effect, but '],
    ])("a JSON %s that has begun names the key, and stays an incomplete transfer", async (path, error) => {
      const body = JSON.stringify({
        key: btoa("k"),
        range_end: btoa("l"),
        prev_kv: path === "range" ? undefined : true,
      });
      const socket = connect(Number(address.split(":")[1]), "127.0.0.1");
      socket.write(
        `POST /v3/kv/${path} HTTP/1.1\r\nhost: ${address}\r\nconnection: close\r\ncontent-length: ${body.length}\r\n\r\n${body}`,
      );
      const end = (await text(socket)).slice(-600);
      expect(end).toContain(`\n{"error":{"code":${error}the value of key \\"k9\\"`);
      expect(end).toEndWith("}}\n\r\n");
    });
  }

  test("a Range of grpc-go ends so that etcd's client repeats it, and then names the key", async () => {
    expect(await callAsGo(RPC.KV.Range.path, ALL_KEYS)).toMatch(/^1[45] /);
    expect(await callAsGo(RPC.KV.Range.path, ALL_KEYS)).toMatch(NAMES_KEY);
  });

  test("a Watch of grpc-go names the key when it is resumed", async () => {
    await callAsGo(RPC.Watch.Watch.path, watchOf("k9"));
    for (const key of ["k9", "k8"])
      expect(await callAsGo(RPC.Watch.Watch.path, watchOf(key))).toMatch(NAMES_KEY);
  });
});

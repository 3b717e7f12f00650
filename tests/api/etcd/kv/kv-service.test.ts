import { afterEach, expect, test } from "bun:test";
import { encodeMessage } from "../../../../src/base/protobuf/message-writer.ts";
import type { ChunkedMessage, ServerCall } from "../../../../src/net/grpc/server/server-call.ts";
import { FairScheduler } from "../../../../src/net/grpc/server/turn-queue.ts";
import { ResponseHeaderEncoder } from "../../../../src/api/etcd/header.ts";
import { txnRequestAtRevision } from "../../../../src/api/etcd/kv/repeated-read.ts";
import { DEFAULT_REQUEST_LIMITS } from "../../../../src/net/requests/request-limits.ts";
import { etcdError } from "../../../../src/net/wire/etcd-errors.ts";
import { kvService } from "../../../../src/api/etcd/kv/kv-service.ts";
import type { EtcdContext } from "../../../../src/api/etcd/context.ts";
import {
  decodeCommand,
  encodeCommand,
  ZeroCopyPut,
} from "../../../../src/engine/kv/commands/command-codec.ts";
import type { CommandContent } from "../../../../src/engine/kv/commands/command.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { machineAfter } from "../../../engine/kv/machines.ts";
import { put } from "../../../engine/node/node-cluster.ts";
import { VirtualClock } from "../../../engine/node/virtual-clock.ts";
import { call as callOnce, closeAll, newClient, startServer } from "../../../net/grpc/serving.ts";
import { CallRecord } from "../../../../src/net/grpc/server/call-record.ts";
import { longTest } from "../../../long-test.ts";

afterEach(closeAll);

const CALLS = 1000;
const KEY = encodeMessage([[1, "k"]]);

longTest.each([
  ["a key", "Range", KEY],
  ["a range", "Range", Buffer.concat([KEY, encodeMessage([[2, "l"]])])],
  ["a transaction", "Txn", encodeMessage([[2, encodeMessage([[1, KEY]])]])],
])(
  "I4: large reads that are confirmed together are not encoded before their client has room: %s",
  async (_, name, request) => {
    const counts = { waiting: 0, long: 0, ended: 0 };
    const confirmation = Promise.withResolvers<void>();
    const context = {
      machine: machineAfter([
        { kind: "put", key: "k", value: "v".repeat(1_000_000), request: null, routed: null },
      ]),
      headerEncoder: new ResponseHeaderEncoder("c", 0, () => 1),
      queue: new FairScheduler(),
      requestLimits: DEFAULT_REQUEST_LIMITS,
      authorizer: { isAuthEnabled: false },
      clock: new VirtualClock(),
      access: {
        registerHandlerToRunOnLeader: () => {},
        runLinearizableRead(_call: ServerCall, _needs: unknown, read: () => unknown) {
          return this.prepareLinearizableRead().then(read);
        },
        prepareLinearizableRead() {
          counts.waiting += 1;
          return confirmation.promise;
        },
      },
    };
    const method = new Map(kvService(context as unknown as EtcdContext)).get(`/etcdserverpb.KV/${name}`);
    const call = {
      isOver: false,
      header: () => null,
      chargeMemory() {},
      markHandlerRunning() {},
      expireAtDeadline() {},
      record: new CallRecord(),
      replenishWindow() {},
      memory: { keepRequestMemoryUntilHandlerRuns() {}, reserveForHandler: () => true },
      sendChunked: ({ byteLength }: ChunkedMessage) => (counts.long += Number(byteLength > 1_000_000)),
      end: () => (counts.ended += 1),
    };
    for (let n = 0; n < CALLS; n += 1) {
      const handler = method?.(call as unknown as ServerCall);
      handler?.onMessage(request);
      handler?.onClientHalfClosed();
    }
    await waitFor("all reads wait", () => counts.waiting === CALLS);
    confirmation.resolve();
    await waitFor("all calls have ended", () => counts.ended === CALLS);
    expect(counts.long).toBe(CALLS);
  },
);

test("a transaction that a frontend repeats compares and reads as it did the first time", async () => {
  const machine = machineAfter([put("k", "old")]);
  const context = {
    machine,
    headerEncoder: new ResponseHeaderEncoder("c", 0, () => 1),
    queue: new FairScheduler(),
    requestLimits: DEFAULT_REQUEST_LIMITS,
    authorizer: { isAuthEnabled: false },
    clock: new VirtualClock(),
    access: { registerHandlerToRunOnLeader: () => {}, prepareLinearizableRead: async () => {} },
  };
  const { port } = await startServer(Object.fromEntries(kvService(context as unknown as EtcdContext)));
  const client = newClient(port);
  const ask = async (request: Buffer) => {
    const { message, error } = await callOnce(client, "/etcdserverpb.KV/Txn", request);
    return message ?? error?.message;
  };
  const isOld = encodeMessage([
    [2, 3],
    [3, "k"],
    [7, "old"],
  ]);
  const request = encodeMessage([
    [1, isOld],
    [2, encodeMessage([[1, KEY]])],
  ]);
  const first = await ask(request);
  expect(first).toContain("old");
  machine.apply(2, put("k", "new"));
  expect(await ask(request)).not.toContain("old");
  expect(await ask(txnRequestAtRevision(request, 2))).toBe(first);
  expect(await ask(txnRequestAtRevision(request, 4))).toContain("future revision");
  machine.store.compact(3);
  expect(await ask(txnRequestAtRevision(request, 2))).toContain("has been compacted");
});

test.each<[string, Buffer, object | string]>([
  ["a key and a value", Buffer.from("\n\x01k\x12\x02vw"), { kind: "put", key: "k", value: "vw" }],
  ["an empty value", Buffer.from("\n\x01k\x12\x00"), { kind: "put", key: "k", value: "" }],
  ["no value", KEY, { kind: "put", key: "k", value: "" }],
  ["the value first", Buffer.from("\x12\x01v\n\x01k"), { kind: "put", key: "k", value: "v" }],
  ["two values", Buffer.from("\n\x01k\x12\x01v\x12\x01w"), { kind: "put", key: "k", value: "w" }],
  ["a lease", Buffer.from("\n\x01k\x12\x01v\x18\x07"), { operation: { key: "k", value: "v", lease: 7n } }],
  ["an empty key", Buffer.from("\n\x00\x12\x01v"), "key is not provided"],
  ["a value that is cut off", Buffer.from("\n\x01k\x12\x03vw"), "malformed"],
])("I5: a put with %s is proposed as it was meant, or refused", async (_, request, expected) => {
  const proposed: object[] = [];
  const access = {
    registerHandlerToRunOnLeader: () => {},
    async writeAndRespond(_call: ServerCall, content: CommandContent) {
      const command = content instanceof ZeroCopyPut ? content : { ...content, request: null, routed: null };
      proposed.push(decodeCommand(encodeCommand(command)));
      return Buffer.alloc(0);
    },
  };
  const context = {
    machine: machineAfter([]),
    queue: new FairScheduler(),
    requestLimits: DEFAULT_REQUEST_LIMITS,
    authorizer: { isAuthEnabled: false },
    access,
  };
  const { port } = await startServer(Object.fromEntries(kvService(context as unknown as EtcdContext)));
  const { error } = await callOnce(newClient(port), "/etcdserverpb.KV/Put", request);
  if (typeof expected === "string")
    expect([error?.message, proposed]).toEqual([expect.stringContaining(expected), []]);
  else expect([error, proposed]).toMatchObject([null, [expected]]);
});

test.each([
  ["without keys needs no login", encodeMessage([]), undefined],
  [
    "with a key needs a login",
    encodeMessage([[2, encodeMessage([[1, KEY]])]]),
    "etcdserver: user name is empty",
  ],
])("if a member learns of authentication while a transaction waits, one %s", async (_, request, refusal) => {
  const rights = { isAuthEnabled: false, userOf: () => "" };
  const catchUp = async ({ connection }: ServerCall) => {
    rights.isAuthEnabled = true;
    if (connection !== null) throw etcdError("user name is empty");
  };
  const context = {
    machine: machineAfter([]),
    headerEncoder: new ResponseHeaderEncoder("c", 0, () => 1),
    queue: new FairScheduler(),
    requestLimits: DEFAULT_REQUEST_LIMITS,
    authorizer: rights,
    clock: new VirtualClock(),
    access: {
      registerHandlerToRunOnLeader: () => {},
      prepareLinearizableRead: catchUp,
      prepareSerializableRead: catchUp,
    },
  };
  const { port } = await startServer(Object.fromEntries(kvService(context as unknown as EtcdContext)));
  const { error } = await callOnce(newClient(port), "/etcdserverpb.KV/Txn", request);
  expect(error?.message).toBe(refusal);
});

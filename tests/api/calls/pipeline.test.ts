import { expect, test } from "bun:test";
import { anonymousCall } from "../call-context.ts";
import { GrpcClient } from "../../../src/net/grpc/client/client.ts";
import { NO_CREDENTIALS_AUTHENTICATOR, cachedIdentityOf } from "../../../src/auth/identity.ts";
import { RpcServer, type Handlers } from "../../../src/api/rpc-server.ts";
import type { StoreAccess } from "../../../src/api/calls/store-access.ts";
import { withDeadlineLeavingTimeToReply } from "../../../src/api/native/native-write.ts";
import { sendUnaryRequest } from "../../../src/net/grpc/client/unary-call.ts";
import { cachingRequestDecoder } from "../../../src/api/calls/request.ts";
import { etcdError } from "../../../src/net/wire/etcd-errors.ts";
import { frameMessage } from "../../../src/net/grpc/message.ts";
import { createMemorySocketPair } from "../../../src/net/grpc/memory-socket.ts";
import { putOperationWithDefaults } from "../../../src/net/requests/request-format.ts";
import { declareRpc, declareService } from "../../../src/net/declaration.ts";
import { Dialer } from "../../../src/net/dialer.ts";
import { RpcClient } from "../../../src/net/rpc-client.ts";
import { serveUnary } from "../../../src/api/calls/pipeline.ts";

const authorize: StoreAccess["catchUpAuthorizeAndRun"] = async (_, keys, handle) => {
  if (Bun.inspect(keys).includes("denied")) throw etcdError("permission denied");
  return handle();
};

test("a new method with keys is decoded once, and its handler runs only with the rights to them", async () => {
  const steps: string[] = [];
  const format = {
    decode: (bytes: Buffer) => (steps.push("decode"), bytes.toString()),
    keys: (key: string) => ({ operation: putOperationWithDefaults(key, "") }),
  };
  const { Lock } = declareService("v3lockpb.Lock", {
    Lock: declareRpc("keys", format, "none", null, []),
    Unlock: declareRpc("keys", format, "none", null, []),
  });
  const server = new RpcServer();
  const method = serveUnary(
    { queue: server.queue, access: { catchUpAuthorizeAndRun: authorize } },
    Lock,
    async (key, call, bytes) => {
      steps.push(`handle ${cachingRequestDecoder(Lock)(call, bytes)}`);
      return Buffer.from(key);
    },
  );
  server.addMethods([method]);
  expect(() => serveUnary({ queue: server.queue }, Lock, async () => null)).toThrow(
    "nothing checks the rights",
  );
  const connection = createMemorySocketPair({});
  server.serve(connection.server);
  const client = new GrpcClient("", { maxMessageBytes: Infinity, open: () => connection.client });
  const send = (key: string) =>
    new Promise((resolve) => {
      sendUnaryRequest(
        client,
        Lock.path,
        frameMessage(Buffer.from(key)),
        { timeoutMs: Infinity },
        (answer, { error }) => resolve(answer?.toString() ?? error?.message),
      );
    });
  expect([await send("denied"), await send("own")]).toEqual(["etcdserver: permission denied", "own"]);
  expect(steps).toEqual(["decode", "decode", "handle own"]);
  client.close();
});

test("a call of the original API notes its times and its user where the log reads them", () => {
  const call = { ...anonymousCall(), header: (name: string) => (name === "token" ? "t" : null) };
  const copy = withDeadlineLeavingTimeToReply(call, 1000);
  copy.record.raftWaitBeganAtMs = 5;
  NO_CREDENTIALS_AUTHENTICATOR.identify(copy, () => "alice");
  expect([call.record.raftWaitBeganAtMs, cachedIdentityOf(call)]).toEqual([
    5,
    { kind: "user", name: "alice" },
  ]);
});

test("each multiplexed call is admitted anew, so an open stream keeps no right that was lost", async () => {
  let isAllowed = true;
  const check = () => {
    if (!isAllowed) throw etcdError("permission denied");
    return "serve" as const;
  };
  const server = new RpcServer({ guard: { admit: check } });
  const callers = new Set();
  const ReadIndex = async (_: unknown, call: unknown) => (callers.add(call), { index: 7 });
  server.addService("KeyValueStore", { ReadIndex } as unknown as Handlers<"KeyValueStore">);
  const connection = createMemorySocketPair({});
  server.serve(connection.server);
  const dialer = Object.assign(new Dialer(null), {
    newClient: () => new GrpcClient("member:1", { maxMessageBytes: Infinity, open: () => connection.client }),
  });
  const client = new RpcClient("KeyValueStore", "member:1", dialer);
  for (let calls = 0; calls < 10; calls++) expect((await client.call("ReadIndex", {}, 60_000)).index).toBe(7);
  // Two ordinary calls come before the stream is open.
  expect(callers.size).toBe(3);
  isAllowed = false;
  const refused = await client.call("ReadIndex", {}, 60_000).catch((error: unknown) => error);
  expect(refused).toMatchObject({ code: "permissionDenied" });
  client.close();
});

import { expect, test } from "bun:test";
import {
  keyValueService,
  type NativeKeyValueServiceContext,
} from "../../../src/api/native/key-value-service.ts";
import { RpcServer } from "../../../src/api/rpc-server.ts";
import { GrpcClient } from "../../../src/net/grpc/client/client.ts";
import { frameMessage } from "../../../src/net/grpc/message.ts";
import { encodeMessage } from "../../../src/base/protobuf/message-writer.ts";
import { freePorts } from "../../harness/free-ports.ts";
import { waitFor } from "../../harness/waiting.ts";
import { anonymousCall } from "../call-context.ts";

test("I4: the answer to a Get does not keep the buffer of its request", async () => {
  const context = {
    node: { get: () => "v" },
    getValueLength: () => 1,
    authorizer: { check() {} },
    limits: { maxKeyBytes: 1 },
  };
  const service = keyValueService(context as unknown as NativeKeyValueServiceContext);
  const request = Buffer.from("k, and megabytes of unknown fields");
  const { key } = await service.Get({ arg: request.subarray(0, 1), consistency: "LOCAL" }, anonymousCall());
  request.fill(0);
  expect(String(key)).toBe("k");
});

test("I4: a large value is read from the store only when its client has room", async () => {
  const value = "v".repeat(1024 * 1024);
  let [asked, reads, answered, isReading] = [0, 0, 0, false];
  const get = (): string => ((reads += 1), value);
  const getValueLength = (): number => ((asked += 1), value.length);
  const context = { node: { get }, getValueLength, authorizer: { check() {} }, limits: { maxKeyBytes: 1 } };
  const server = new RpcServer();
  server.addService("KeyValueStore", keyValueService(context as unknown as NativeKeyValueServiceContext));
  const port = await freePorts(1);
  await server.listen(["127.0.0.1"], port);
  const client = new GrpcClient(`127.0.0.1:${port}`, {
    maxMessageBytes: Infinity,
    streamWindowBytes: 65_535,
  });
  const calls = Array.from({ length: 30 }, () => {
    const call = client.call(
      "/raft.KeyValueStore/Get",
      { timeoutMs: Infinity },
      {
        onRawBytes: () => (isReading ? call.replenishWindow() : undefined),
        onCallEnded: ({ error }) => void (answered += Number(error === null)),
        onMessage() {},
        onDrained() {},
      },
    );
    call.send(frameMessage(encodeMessage([[1, "k"]])), true);
    return call;
  });
  try {
    await waitFor("all calls have arrived", () => Math.max(asked, reads) === calls.length);
    expect(reads).toBeLessThanOrEqual(4);
    isReading = true;
    for (const call of calls) call.replenishWindow();
    await waitFor("all calls are answered", () => answered === calls.length);
  } finally {
    client.close();
    await server.close();
  }
});

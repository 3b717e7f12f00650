import { afterEach, expect } from "bun:test";
import { encodeMessage } from "../../src/base/protobuf/message-writer.ts";
import {
  KEY_VALUE_FIELDS,
  RANGE_REQUEST_FIELDS,
  RANGE_RESPONSE_FIELDS,
} from "../../src/engine/kv/txn/etcd-fields.ts";
import { pagedRangeMethod } from "../../src/frontend/paged-range.ts";
import { ClientStream } from "../../src/net/grpc/client/client-stream.ts";
import { frameMessage } from "../../src/net/grpc/message.ts";
import { closeAll, newClient, startServer } from "../net/grpc/serving.ts";
import { longTest } from "../long-test.ts";

afterEach(closeAll);

longTest("streams that wait for room on one connection get all their pages", async () => {
  const path = "/test.Service/Pages";
  const page = encodeMessage([
    [
      RANGE_RESPONSE_FIELDS.kvs,
      encodeMessage([
        [KEY_VALUE_FIELDS.key, "k"],
        [KEY_VALUE_FIELDS.value, "v".repeat(500_000)],
      ]),
    ],
    [RANGE_RESPONSE_FIELDS.more, 1],
  ]);
  const { port } = await startServer(
    { [path]: pagedRangeMethod(async () => page) },
    { memoryBudgetBytes: 16 * 2 ** 20 },
  );
  const client = newClient(port);
  const request = encodeMessage([
    [RANGE_REQUEST_FIELDS.key, "a"],
    [RANGE_REQUEST_FIELDS.limit, 5],
  ]);
  const counts = Array.from({ length: 20 }, async () => {
    const stream = new ClientStream(client, path, { timeoutMs: Infinity });
    await stream.send(frameMessage(request));
    return (await Array.fromAsync(stream)).length;
  });
  expect(await Promise.all(counts)).toEqual(Array(20).fill(5));
});

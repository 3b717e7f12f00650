/** Small writes with large answers wait at a frontend with little memory, and lose no connection. */
import { expect } from "bun:test";
import { memoryBudgetWithin } from "../../src/base/process/memory-shares.ts";
import type { GrpcClient } from "../../src/net/grpc/client/client.ts";
import { frameMessage } from "../../src/net/grpc/message.ts";
import { methodOf } from "../conformance/any-etcd/etcd-api.ts";
import { longTest } from "../long-test.ts";
import { SimEtcdApi, startFrontend, withCluster } from "./simulated-cluster.ts";

const VALUE_BYTES = 1_000_000;
const CLIENT_COUNT = 48;
const key = Buffer.from("k");
const touch = { key, ignore_value: true };

/** Makes a call whose client begins to read after a second. Resolves to "whole", or to the error. */
function callAndReadLate(client: GrpcClient, name: string, request: object): Promise<string> {
  const { path, requestSerialize } = methodOf(name);
  const outcome = Promise.withResolvers<string>();
  let receivedBytes = 0;
  const call = client.call(
    path,
    { timeoutMs: Infinity },
    {
      onRawBytes: (bytes) => void (receivedBytes += bytes.length),
      onCallEnded: ({ error }) =>
        outcome.resolve(error?.message ?? (receivedBytes > VALUE_BYTES ? "whole" : "short")),
      onMessage() {},
      onDrained() {},
    },
  );
  call.send(frameMessage(requestSerialize(request)), true);
  setTimeout(() => call.growWindowTo(2 * VALUE_BYTES), 1000);
  return outcome.promise;
}

longTest.each([
  ["puts with prev_kv", "KV/Put", { ...touch, prev_kv: true }],
  ["transactions with a range", "KV/Txn", { success: [{ request_put: touch }, { request_range: { key } }] }],
] as const)("I3: %s are all answered, and take effect once", (_, name, request) =>
  withCluster(
    async (site) => {
      const frontend = await startFrontend(site);
      const bystander = new SimEtcdApi(frontend);
      await bystander.call("KV/Put", { key, value: Buffer.alloc(VALUE_BYTES) });
      const outcomes = Array.from({ length: CLIENT_COUNT }, () =>
        callAndReadLate(new SimEtcdApi(frontend).grpc, name, request),
      );
      await site.sleep(500);
      const beganAtMs = performance.now();
      await bystander.call("KV/Put", { key: Buffer.from("small"), prev_kv: true });
      expect(performance.now() - beganAtMs).toBeLessThan(100);

      expect(new Set(await Promise.all(outcomes))).toEqual(new Set(["whole"]));
      const { kvs } = await bystander.call("KV/Range", { key, keys_only: true });
      expect(Number(kvs[0]?.version)).toBe(1 + CLIENT_COUNT);
    },
    memoryBudgetWithin(128 * 1024 * 1024),
  ),
);

longTest("I3: once a client has had a large answer, its writes wait before they take effect", () =>
  withCluster(
    async (site) => {
      const frontend = await startFrontend(site);
      const [writer, observer] = [new SimEtcdApi(frontend), new SimEtcdApi(frontend)];
      const request = { ...touch, prev_kv: true };
      await writer.call("KV/Put", { key, value: Buffer.alloc(VALUE_BYTES) });
      await writer.call("KV/Put", request);
      const outcomes = Array.from({ length: 12 }, () => callAndReadLate(writer.grpc, "KV/Put", request));
      await site.sleep(500);
      const { kvs } = await observer.call("KV/Range", { key, keys_only: true });
      expect(Number(kvs[0]?.version) - 2).toBeWithin(1, 6);
      expect(new Set(await Promise.all(outcomes))).toEqual(new Set(["whole"]));
    },
    memoryBudgetWithin(128 * 1024 * 1024),
  ),
);

import { expect, test } from "bun:test";
import { keyValueService, type ServiceContext } from "../../../src/api/raft/key-value-service.ts";
import { anonymousCall } from "../call-context.ts";

test("I4: the answer to a Get does not keep the buffer of its request", async () => {
  const context = { node: { get: () => "v" }, rights: { check() {} }, limits: { maxKeyBytes: 1 } };
  const service = keyValueService(context as unknown as ServiceContext);
  const request = Buffer.from("k, and megabytes of unknown fields");
  const { key } = await service.Get({ arg: request.subarray(0, 1), consistency: "LOCAL" }, anonymousCall());
  request.fill(0);
  expect(String(key)).toBe("k");
});

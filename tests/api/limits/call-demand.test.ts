import { expect, test } from "bun:test";
import { DEFAULT_REQUEST_LIMITS } from "../../../src/api/etcd/request-limits.ts";
import { amountOf, demands } from "../../../src/api/limits/call-demand.ts";
import { defined } from "../../../src/base/assert.ts";
import { encodeMessage } from "../../../src/base/protobuf/message-writer.ts";
import { keysWithPrefix } from "../../../src/engine/kv/key-range.ts";
import type { StateReader } from "../../../src/engine/kv/state-reader.ts";

const store = { get: (key: string) => (key === "/app/health" ? { valueLength: 5 } : null) };
const methods = demands({ store } as unknown as StateReader, DEFAULT_REQUEST_LIMITS);

test.each([
  ["health", "", 0],
  ["/registry/health", "", 0],
  ["/app/health", "", 1],
  ["/registry/unhealth", "", 1],
  ["health", "healti", 1],
])("only a health check takes nothing from a rate of reads: %p to %p takes %p", (key, rangeEnd, reads) => {
  const request = encodeMessage([
    [1, key],
    [2, rangeEnd],
  ]);
  const demand = defined(methods.get("/etcdserverpb.KV/Range"), "Range has rates")(request);
  expect(amountOf(demand, "readsPerSecond", keysWithPrefix(""))).toBe(reads);
  expect(amountOf(demand, "readsPerSecond", null)).toBe(reads);
});

import { expect, test } from "bun:test";
import { tokensForRequest, requestCostOf } from "../../../src/api/limits/request-cost.ts";
import { encodeMessage } from "../../../src/base/protobuf/message-writer.ts";
import { prefixKeyRange } from "../../../src/engine/kv/key-range.ts";
import type { StateReader } from "../../../src/engine/kv/state-reader.ts";
import { decodeRange } from "../../../src/engine/kv/txn/transaction-codec.ts";
import { decodeWithinLimits } from "../../../src/net/requests/request-cursor.ts";

const store = { get: (key: string) => (key === "/app/health" ? { valueLength: 5 } : null) };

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
  const requestCost = requestCostOf(
    { operation: decodeWithinLimits(request, decodeRange) },
    store as unknown as StateReader["store"],
  );
  expect(tokensForRequest(requestCost, "readsPerSecond", prefixKeyRange(""))).toBe(reads);
  expect(tokensForRequest(requestCost, "readsPerSecond", null)).toBe(reads);
});

import { afterEach, beforeEach, expect, jest, test } from "bun:test";
import { MemoryBudget } from "../../../../src/net/grpc/http2/memory-budget.ts";

const MIB = 1024 * 1024;

beforeEach(() => void jest.useFakeTimers());
afterEach(() => jest.useRealTimers());

test.each([
  { connections: 11, isReading: false, closed: 0 },
  { connections: 13, isReading: true, closed: 0 },
  { connections: 13, isReading: false, closed: 5 },
])("I4: unread answers without a slot cost connections only while calls are refused: %j", (row) => {
  const budget = new MemoryBudget(16 * MIB);
  let closed = 0;
  const accounts = Array.from({ length: row.connections }, () => budget.openAccount(() => (closed += 1)));
  for (const account of accounts) account.chargeUnsent(MIB);
  for (let second = 0; second < 60; second++) {
    if (row.isReading) for (const account of accounts) account.chargeUnsent(-1);
    jest.advanceTimersByTime(1000);
  }
  expect(closed).toBe(row.closed);
});

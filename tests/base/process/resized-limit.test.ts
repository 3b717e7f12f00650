import { expect, test } from "bun:test";
import { processMemoryBudget } from "../../../src/api/rpc-server.ts";
import { followMemoryLimit, memoryShares } from "../../../src/base/process/memory-shares.ts";
import { sharedConnectionLimit } from "../../../src/net/grpc/server/connection-limit.ts";

const MIB = 2 ** 20;

test("a limit that changes at run time reaches the budget, the gauge and the limit on connections", () => {
  const [budget, connections] = [processMemoryBudget.get(), sharedConnectionLimit.get()];
  const realLimit = memoryShares.get().limitBytes;
  let limit: number | null = realLimit;
  const timers: (() => void)[] = [];
  const setTimer = (_: number, action: () => void) => {
    timers.push(action);
    return { cancel() {} };
  };
  followMemoryLimit({ setTimer }, () => limit);
  const resizeTo = (bytes: number | null): void => {
    limit = bytes;
    timers.shift()?.();
  };
  try {
    resizeTo(16 * MIB);
    resizeTo(null);
    expect([budget.maxBytes, budget.gauge?.level, connections.maxConnections]).toEqual([
      8 * MIB,
      "critical",
      682,
    ]);
    resizeTo(64 * 1024 * MIB);
    expect([budget.maxBytes, budget.gauge?.level]).toEqual([512 * MIB, "enough"]);
    expect([budget.requestMemory, budget.gate.largeLane].map(({ limits }) => limits.totalBytes)).toEqual([
      16 * MIB,
      32 * MIB,
    ]);
    expect(connections.maxConnections).toBeGreaterThan(682);
  } finally {
    resizeTo(realLimit);
  }
});

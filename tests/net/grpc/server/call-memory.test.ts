/** Calls pass the gate of a real server. */
import { afterEach, expect, test } from "bun:test";
import { MemoryBudget } from "../../../../src/net/grpc/http2/memory-budget.ts";
import type { ServerCall } from "../../../../src/net/grpc/server/server-call.ts";
import { FairScheduler } from "../../../../src/net/grpc/server/turn-queue.ts";
import { createUnaryMethod } from "../../../../src/net/grpc/server/unary-method.ts";
import type { GrpcError } from "../../../../src/net/grpc/status.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { longTest } from "../../../long-test.ts";
import { rawClient } from "../raw-peer.ts";
import { call, closeAll, newClient, startServer } from "../serving.ts";

afterEach(closeAll);

const LARGE = "/test.Service/Large";
const SMALL = "/test.Service/Small";
const MIB = 1024 * 1024;

/** Starts a server whose large method calls `work` inside the gate. Two such calls cannot be inside at once. */
async function serverWith(work: (call: ServerCall) => void) {
  const memoryBudget = new MemoryBudget(32 * MIB);
  const queue = new FairScheduler();
  const serve = (_: Buffer, each: ServerCall): void => {
    each.memory.enterGate({ keptBytes: 20 * MIB, chunkBytes: 0 }).then(
      () => work(each),
      (error: GrpcError) => each.fail(error),
    );
  };
  const methods = {
    [LARGE]: createUnaryMethod(serve, queue, () => MIB),
    [SMALL]: createUnaryMethod((_, each) => each.reply(Buffer.from("small")), queue),
  };
  return { memoryBudget, gate: memoryBudget.gate, port: (await startServer(methods, { memoryBudget })).port };
}

test("I4: calls that wait at the gate leave the memory for handlers to small calls", async () => {
  const working: ServerCall[] = [];
  const { gate, port } = await serverWith((each) => working.push(each));
  const peers = Array.from({ length: 10 }, () => rawClient(port));
  for (const peer of peers) {
    peer.call(1, LARGE);
    peer.flush();
  }
  await waitFor("all but one wait at the gate", () => gate.waitingSlots.size === 9);
  expect((await call(newClient(port), SMALL)).message).toBe("small");
  for (const peer of peers) peer.hangUp();
  await waitFor("cancelled calls stop waiting", () => gate.waitingSlots.size === 0);
  expect(working).toHaveLength(1);
});

test("I3: a cancelled call keeps its slot until its work has stopped", async () => {
  const working: ServerCall[] = [];
  const { gate, port } = await serverWith((each) => working.push(each));
  const peer = rawClient(port);
  peer.call(1, LARGE);
  peer.call(3, LARGE);
  peer.flush();
  await waitFor("one call works, and one waits", () => working.length === 1 && gate.waitingSlots.size === 1);
  peer.hangUp();
  await waitFor("the calls are cancelled", () => working[0]?.isOver === true);
  expect([gate.grantedSlots.size, gate.waitingSlots.size]).toEqual([1, 0]);
  working[0]?.end();
  await waitFor("the slot is free", () => gate.grantedSlots.size === 0);
});

longTest(
  "I4: a client that does not read loses its call when another waits, and keeps its connection",
  async () => {
    const { memoryBudget, gate, port } = await serverWith((each) => {
      // An answer in chunks keeps the whole slot, which is too large to be parked.
      each.sendChunked({ byteLength: MIB, chunks: [Buffer.alloc(MIB)] });
      each.end();
    });
    const peer = rawClient(port);
    peer.call(1, LARGE);
    peer.flush();
    await waitFor("the unread call has its slot", () => gate.grantedSlots.size === 1);
    expect((await call(newClient(port), LARGE, "", { timeoutMs: Infinity })).message).toHaveLength(MIB);
    await waitFor("the call has failed", () => peer.headersOf(1)["grpc-status"] === "14");
    await waitFor("its memory is free", () => memoryBudget.totalChargedBytes < MIB / 2);
    expect(peer.isClosed).toBe(false);
  },
);

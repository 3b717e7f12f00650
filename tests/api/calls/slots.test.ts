/** The pipeline takes the slot that a method declares. */
import { expect, test } from "bun:test";
import { serveStream, serveUnary } from "../../../src/api/calls/pipeline.ts";
import { slotSizerOf } from "../../../src/api/calls/slots.ts";
import type { StoreAccess } from "../../../src/api/calls/store-access.ts";
import { RpcServer } from "../../../src/api/rpc-server.ts";
import { encodeMessage } from "../../../src/base/protobuf/message-writer.ts";
import type { StoreReader } from "../../../src/engine/kv/store/store-reader.ts";
import { GrpcClient } from "../../../src/net/grpc/client/client.ts";
import { sendUnaryRequest } from "../../../src/net/grpc/client/unary-call.ts";
import { MemoryBudget } from "../../../src/net/grpc/http2/memory-budget.ts";
import { createMemorySocketPair } from "../../../src/net/grpc/memory-socket.ts";
import { frameMessage } from "../../../src/net/grpc/message.ts";
import { GrpcError, STATUS } from "../../../src/net/grpc/status.ts";
import { METHODS, RPC } from "../../../src/net/methods.ts";
import { waitFor } from "../../harness/waiting.ts";

const KEYS = new Set(Array.from({ length: 10_000 }, (_, n) => `key${n}`));
const LARGE_STORE = { count: () => KEYS.size, leases: { size: 10_000, get: () => ({ keys: KEYS }) } };

/** Requests that need a slot. An empty request does for the other methods. */
const REQUESTS: Readonly<Record<string, Buffer>> = {
  [RPC.History.Changes.path]: encodeMessage([[1, "key"]]),
  [RPC.Lease.LeaseTimeToLive.path]: encodeMessage([[2, 1]]),
  [RPC.Standby.ReadStandby.path]: encodeMessage([[1, 1]]),
};

const GATED_METHODS = [...METHODS.values()].filter((rpc) => slotSizerOf(rpc) !== null);

test.each(GATED_METHODS.map((rpc) => [rpc.path, rpc] as const))(
  "I3: the handler of %s runs only inside the gate, and with current rights",
  async (path, rpc) => {
    const memoryBudget = new MemoryBudget(32 * 1024 * 1024);
    const server = new RpcServer({ memoryBudget });
    const events: string[] = [];
    const catchUpAuthorizeAndRun: StoreAccess["catchUpAuthorizeAndRun"] = (_call, _keys, run) => {
      events.push("authorized");
      return run();
    };
    const machine = { store: LARGE_STORE as unknown as StoreReader };
    const pipeline = { queue: server.queue, machine, access: { catchUpAuthorizeAndRun } };
    const handler = (): Promise<never> => {
      events.push("handled");
      return Promise.reject(new GrpcError(STATUS.aborted, "handled"));
    };
    server.addMethods([(rpc.stream === undefined ? serveUnary : serveStream)(pipeline, rpc, handler)]);
    const pair = createMemorySocketPair({});
    server.serve(pair.server);
    const client = new GrpcClient("", { maxMessageBytes: Infinity, open: () => pair.client });
    await using stack = new AsyncDisposableStack();
    stack.defer(() => server.close());
    stack.defer(() => client.close());
    const stream = { sentDataFrameCount: 0, unsentBytes: 0, isBlockedByPeer: false, abortUnread() {} };
    const size = { keptBytes: memoryBudget.maxBytes, chunkBytes: 0 };
    const others = [false, true].map((isLarge) =>
      memoryBudget.openAccount(() => {}).gate.takeSlot(stream, size, () => {}, isLarge),
    );

    const request = frameMessage(REQUESTS[path] ?? Buffer.alloc(0));
    const ended = new Promise((resolve) =>
      sendUnaryRequest(client, path, request, { timeoutMs: Infinity }, resolve),
    );
    await waitFor("the call waits at the gate", () => memoryBudget.gate.waitingSlots.size === 1);
    expect(events.splice(0)).not.toContain("handled");
    for (const slot of others) slot.release();
    await ended;

    expect(events).toEqual(rpc.check === "linearizable" ? ["authorized", "handled"] : ["handled"]);
    await waitFor("the slot is free", () => memoryBudget.gate.grantedSlots.size === 0);
  },
);

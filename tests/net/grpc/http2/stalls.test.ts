/** Senders that stop altogether while one of their streams has no window, as HAProxy does. */
import { afterEach, expect } from "bun:test";
import { FLAG, FRAME_TYPE } from "../../../../src/net/grpc/http2/frame.ts";
import { SETTING_ID } from "../../../../src/net/grpc/http2/settings.ts";
import { frameMessage } from "../../../../src/net/grpc/message.ts";
import { STATUS } from "../../../../src/net/grpc/status.ts";
import { FairScheduler } from "../../../../src/net/grpc/server/turn-queue.ts";
import { createUnaryMethod } from "../../../../src/net/grpc/server/unary-method.ts";
import { rawClient, requestFields } from "../raw-peer.ts";
import { closeAll, startServer } from "../serving.ts";
import { longTest } from "../../../long-test.ts";
import { MemoryBudget } from "../../../../src/net/grpc/http2/memory-budget.ts";

afterEach(closeAll);

const PUT = "/test.Service/Put";
const METHODS = { [PUT]: createUnaryMethod((_, call) => call.reply(Buffer.alloc(0)), new FairScheduler()) };
const MEBIBYTE = 1024 * 1024;
const REQUEST = frameMessage(Buffer.alloc(900_000));
const FRAME_BYTES = 16_384;

/** Sends one frame of each request in turn, and never skips a request that has no window. Resolves to the status of each call. */
async function sendInTurns(port: number, count: number): Promise<readonly number[]> {
  const peer = rawClient(port);
  const ids = Array.from({ length: count }, (_, n) => 2 * n + 1);
  /** Increments minus sent bytes, by stream. 0 is the connection. */
  const balances = new Map<number, number>();
  const add = (id: number, bytes: number): void => void balances.set(id, (balances.get(id) ?? 0) + bytes);
  let initialBytes = 65_535;
  const windowOf = (id: number): number => (id === 0 ? 65_535 : initialBytes) + (balances.get(id) ?? 0);
  const statusOf = (id: number): string | undefined => peer.headersOf(id)["grpc-status"];
  const until = async (isDone: () => boolean): Promise<void> => {
    while (!isDone()) {
      peer.flush();
      await Bun.sleep(1);
      for (const { type, streamId, payload } of peer.received.splice(0)) {
        if (type === FRAME_TYPE.windowUpdate) add(streamId, payload.readUInt32BE(0));
        else if (type === FRAME_TYPE.ping) peer.out.appendFrame(FRAME_TYPE.ping, FLAG.ack, 0, payload);
        else if (type === FRAME_TYPE.settings && payload.length === 6) {
          expect(payload.readUInt16BE(0)).toBe(SETTING_ID.initialWindowBytes);
          initialBytes = payload.readUInt32BE(2);
        }
      }
    }
  };
  for (const id of ids) peer.headers(id, requestFields(PUT));
  for (let at = 0; at < REQUEST.length; at += FRAME_BYTES) {
    const end = Math.min(at + FRAME_BYTES, REQUEST.length);
    for (const id of ids) {
      for (let sent = at; sent < end;) {
        await until(() => statusOf(id) !== undefined || Math.min(windowOf(id), windowOf(0)) > 0);
        if (statusOf(id) !== undefined) break;
        const bytes = Math.min(end - sent, windowOf(id), windowOf(0));
        peer.data(id, REQUEST.subarray(sent, sent + bytes), sent + bytes === REQUEST.length);
        sent += bytes;
        for (const each of [0, id]) add(each, -bytes);
      }
    }
  }
  await until(() => ids.every((id) => statusOf(id) !== undefined));
  return ids.map((id) => Number(statusOf(id)));
}

longTest.each([4, 40])("%d large requests that are sent in turns all arrive", async (count) => {
  const { port, server } = await startServer(METHODS);
  expect(new Set(await sendInTurns(port, count))).toEqual(new Set([STATUS.ok]));
  expect(server.chargedMemoryBytes).toBe(0);
});

longTest(
  "connections whose requests do not fit into memory together finish one after the other",
  async () => {
    const { port } = await startServer(METHODS, {
      memoryBudget: new MemoryBudget(32 * MEBIBYTE, 20_000),
    });
    const statuses = await Promise.all([1, 2, 3, 4].map(() => sendInTurns(port, 10)));
    expect(new Set(statuses.flat())).toEqual(new Set([STATUS.ok]));
  },
);

longTest("of more requests than fit into memory, the last are refused and the first arrive", async () => {
  const { port } = await startServer(METHODS, {
    memoryBudget: new MemoryBudget(16 * MEBIBYTE, 20),
  });
  const statuses = await sendInTurns(port, 20);
  expect(statuses).toEqual(statuses.toSorted((one, other) => one - other));
  expect(new Set(statuses)).toEqual(new Set([STATUS.ok, STATUS.resourceExhausted]));
});

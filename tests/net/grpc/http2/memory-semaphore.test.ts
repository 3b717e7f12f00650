import { expect, jest, test } from "bun:test";
import {
  ClientMemoryQuota,
  MemorySemaphore,
  type MemoryReservation,
} from "../../../../src/net/grpc/http2/memory-semaphore.ts";

const MIB = 1024 * 1024;

test.each([
  ["one large call", 1, MIB, 1],
  ["many small calls", 1, 4096, 16],
  ["large calls, if it is a proxy", 16, MIB, 16],
  ["many small calls, if it is a proxy", 16, 4096, 256],
])("between two large calls of another client, a waiting client gets %s", (_, weight, bytes, count) => {
  const semaphore = new MemorySemaphore({ totalBytes: MIB, perClientBytes: Infinity });
  const [heavy, client] = [new ClientMemoryQuota(semaphore), new ClientMemoryQuota(semaphore)];
  client.weight = weight;
  const running: MemoryReservation[] = [heavy.reserve(2 * MIB, () => {})];
  let order = "";
  const queue = (quota: ClientMemoryQuota, size: number, name: string) => {
    const claim = quota.reserve(size, () => {
      order += name;
      running.push(claim);
    });
  };
  for (let at = 0; at < 3; at += 1) queue(heavy, MIB, "H");
  for (let at = 0; at < 1000; at += 1) queue(client, bytes, "c");
  while (running.length > 0) running.shift()?.release();
  expect(order.split("H").map(({ length }) => length)).toEqual([0, count, count, 1000 - 2 * count]);
});

test("clients with one small call at a time do not overtake each other", () => {
  const semaphore = new MemorySemaphore({ totalBytes: 1, perClientBytes: Infinity });
  const running: MemoryReservation[] = [new ClientMemoryQuota(semaphore).reserve(MIB, () => {})];
  const clients = [0, 1, 2].map(() => new ClientMemoryQuota(semaphore));
  const order: number[] = [];
  const call = (client: ClientMemoryQuota) => {
    const claim = client.reserve(4096, () => {
      order.push(clients.indexOf(client));
      running.push(claim);
    });
  };
  for (const client of clients) call(client);
  while (order.length < 9) {
    const last = clients[order.at(-1) ?? -1];
    if (last !== undefined) call(last);
    running.shift()?.release();
  }
  expect(order).toEqual([0, 1, 2, 0, 1, 2, 0, 1, 2]);
});

test("a waiting client is served after a shortage, also if nobody releases memory", () => {
  using clock = new DisposableStack();
  jest.useFakeTimers();
  clock.defer(() => jest.useRealTimers());
  let isShort = true;
  const semaphore = new MemorySemaphore({
    totalBytes: 2 * MIB,
    perClientBytes: Infinity,
    reservationTimeoutMs: 500,
    startsTimeoutsOnRequest: true,
    isProcessShort: () => isShort,
  });
  new ClientMemoryQuota(semaphore).reserve(MIB, () => {});
  const waiting = new ClientMemoryQuota(semaphore).reserve(MIB, () => {});
  jest.advanceTimersByTime(500);
  expect(waiting.isGranted).toBe(false);
  isShort = false;
  jest.advanceTimersByTime(500);
  expect(waiting.isGranted).toBe(true);
});

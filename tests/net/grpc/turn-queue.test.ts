import { expect, test } from "bun:test";
import { TurnQueue } from "../../../src/net/grpc/turn-queue.ts";

test("tasks run in order, and leave time for timers between turns", async () => {
  const queue = new TurnQueue();
  const ran: number[] = [];
  let turns = 0;
  const count = (): void => {
    turns += 1;
    if (ran.length < 20) setImmediate(count);
  };
  setImmediate(count);
  for (let i = 0; i < 20; i++) {
    const run = (): void => {
      const endsAtMs = performance.now() + 2;
      while (performance.now() < endsAtMs);
      ran.push(i);
    };
    if (queue.hasTime) run();
    else queue.add({ run });
  }
  expect(ran.length).toBeLessThan(5);
  while (ran.length < 20) await Bun.sleep(1);
  expect(ran).toEqual(Array.from({ length: 20 }, (_, i) => i));
  expect(turns).toBeGreaterThan(5);
  await Bun.sleep(1);
  expect(queue.hasTime).toBe(true);
});

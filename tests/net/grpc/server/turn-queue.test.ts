import { expect, test } from "bun:test";
import { FairScheduler } from "../../../../src/net/grpc/server/turn-queue.ts";

test("tasks run in order, and leave time for timers between turns", async () => {
  const queue = new FairScheduler();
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
    if (queue.canRunNow) run();
    else queue.add({ run });
  }
  expect(ran.length).toBeLessThan(5);
  while (ran.length < 20) await Bun.sleep(1);
  expect(ran).toEqual(Array.from({ length: 20 }, (_, i) => i));
  expect(turns).toBeGreaterThan(5);
  await Bun.sleep(1);
  expect(queue.canRunNow).toBe(true);
});

test("I4: an owner that asks for little does not wait for those that ask for much, on any clock", () => {
  let nowMs = 0;
  const deferred: (() => void)[] = [];
  const queue = new FairScheduler({
    nowMs: () => nowMs,
    defer: (action) => void deferred.push(action),
    setTimer: () => ({ cancel() {} }),
  });
  for (const owner of Array.from({ length: 50 }, () => ({}))) {
    for (let n = 0; n < 100; n += 1) queue.add({ run: () => void (nowMs += 2) }, owner);
  }
  for (let turn = 0; turn < 25; turn += 1) deferred.shift()?.();
  const askedAtMs = nowMs;
  const waits: number[] = [];
  const light = {};
  for (let n = 0; n < 3; n += 1) queue.add({ run: () => void waits.push(nowMs - askedAtMs) }, light);
  while (deferred.length > 0) deferred.shift()?.();
  expect(waits).toHaveLength(3);
  expect(Math.max(...waits)).toBeLessThan(100);
  expect(nowMs).toBe(10_000);
});

test("I4: after bulk work, other work gets three turns in a row, and then the queue goes on", () => {
  const deferred: (() => void)[] = [];
  const defer = (action: () => void) => void deferred.push(action);
  const queue = new FairScheduler({ nowMs: () => 0, defer, setTimer: () => ({ cancel() {} }) });
  const events: string[] = [];
  const other = (left: number): void => {
    events.push("other");
    if (left > 1) defer(() => other(left - 1));
  };
  const bulk = (): void => {
    if (events.push("bulk") === 1) defer(() => other(3));
    queue.pauseAfterBulkWork();
    expect(queue.canRunNow).toBe(false);
  };
  for (let n = 0; n < 2; n += 1) queue.add({ run: bulk });
  while (deferred.length > 0) for (const action of deferred.splice(0)) action();
  expect(events).toEqual(["bulk", "other", "other", "other", "bulk"]);
  expect(queue.canRunNow).toBe(true);
});

/** Runs bulk work in pieces of 0.3 ms beside other work. Returns how many pieces each turn had, and the whole time. */
function bulkWorkBeside(otherMsOf: (turn: number) => number, turns: number) {
  let [nowMs, count] = [0, 0];
  const pieces: number[] = [];
  const deferred: (() => void)[] = [];
  const queue = new FairScheduler({
    nowMs: () => nowMs,
    defer: (action) => void deferred.push(action),
    setTimer: () => ({ cancel() {} }),
  });
  const bulk = {
    run() {
      nowMs += 0.3;
      count += 1;
      queue.pauseAfterBulkWork();
      queue.add(bulk, bulk);
    },
  };
  queue.add(bulk, bulk);
  for (let turn = 0; turn < turns; turn += 1, count = 0) {
    nowMs += otherMsOf(turn);
    for (const action of deferred.splice(0)) action();
    pieces.push(count);
  }
  return { pieces, wholeMs: nowMs };
}

test.each([0.02, 0.2, 1, 3])(
  "I4: beside other work of %d ms in each turn, bulk work still gets more than half of the time",
  (otherMs) => {
    const { pieces, wholeMs } = bulkWorkBeside(() => otherMs, 1000);
    expect((0.3 * pieces.reduce((sum, count) => sum + count)) / wholeMs).toBeGreaterThan(0.6);
  },
);

test("I4: bulk work keeps its turns short when the system pauses the process in most rests", () => {
  const { pieces } = bulkWorkBeside((turn) => (turn % 10 < 4 ? 0.02 : 3), 100);
  expect(Math.max(...pieces)).toBe(1);
});

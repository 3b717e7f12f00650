import { describe, expect, test } from "bun:test";
import { Ticker } from "../../../src/engine/node/ticker.ts";
import { VirtualClock } from "./virtual-clock.ts";

const TICK_MS = 10;

function started(tickMs = TICK_MS): {
  clock: VirtualClock;
  ticks: () => number;
  stalls: () => number;
  ticker: Ticker;
} {
  const clock = new VirtualClock();
  let [ticks, stalls] = [0, 0];
  const ticker = new Ticker(
    clock,
    tickMs,
    () => (ticks += 1),
    () => (stalls += 1),
  );
  ticker.start();
  return { clock, ticker, ticks: () => ticks, stalls: () => stalls };
}

describe("ticker", () => {
  test("there is one tick for every period", async () => {
    const { clock, ticks } = started();
    await clock.advance(1000);
    expect(ticks()).toBe(100);
  });

  test("after a slightly late timer the missed ticks follow at once", async () => {
    const { clock, ticks } = started();
    clock.stall(25);
    await clock.advance(0);
    expect(ticks()).toBe(2);
  });

  test("E11: the time of a stall does not count, so that the sockets are read first", async () => {
    const { clock, ticks } = started();
    clock.stall(10_000);
    await clock.advance(TICK_MS - 1);
    expect(ticks()).toBe(0);
    await clock.advance(TICK_MS);
    expect(ticks()).toBe(1);
  });

  test("E11: a timer that is 50 ms late is a stall, however long a tick is", async () => {
    for (const tickMs of [1, 25, 50, 100]) {
      const { clock, ticks, stalls } = started(tickMs);
      clock.stall(tickMs + 50);
      await clock.advance(0);
      expect([ticks(), stalls()]).toEqual([0, 1]);
    }
  });

  test("I3: a stall is reported at once, so that overdue heartbeats do not wait for a tick", async () => {
    const { clock, stalls } = started();
    clock.stall(100);
    await clock.advance(0);
    expect(stalls()).toBe(1);
  });

  test("there are ticks even if every timer is late", async () => {
    const { clock, ticks } = started();
    for (let i = 0; i < 20; i += 1) {
      clock.stall(100);
      await clock.advance(0);
    }
    expect(ticks()).toBe(10);
  });

  test("L5: there are no ticks after stop", async () => {
    const { clock, ticker, ticks } = started();
    ticker.stop();
    await clock.advance(1000);
    expect(ticks()).toBe(0);
  });
});

test("ticks count from the start, and keep their rhythm after a late timer", async () => {
  const { clock, ticker, ticks, stalls } = started();
  ticker.stop();
  await clock.advance(1003);
  ticker.start();
  clock.stall(14);
  await clock.advance(5);
  expect(ticks()).toBe(1);
  await clock.advance(1);
  expect([ticks(), stalls()]).toEqual([2, 0]);
});

test("E11: a stall after regular ticks does not count either", async () => {
  const { clock, ticks } = started();
  await clock.advance(TICK_MS);
  clock.stall(100);
  await clock.advance(0);
  expect(ticks()).toBe(1);
});

test("ticks that are slept through are counted later, are no stall, and none is lost", async () => {
  const clock = new VirtualClock();
  let [ticks, stalls, wanted] = [0, 0, 15];
  const ticker = new Ticker(
    clock,
    TICK_MS,
    () => (ticks += 1),
    () => (stalls += 1),
    () => wanted,
  );
  ticker.start();
  await clock.advance(149);
  expect(ticks).toBe(0);
  await clock.advance(1 + 95);
  expect(ticks).toBe(15);
  ticker.runTicksSkippedWhileIdle();
  ticker.reschedule();
  expect(ticks).toBe(24);
  await clock.advance(120);
  wanted = 1;
  ticker.reschedule();
  await clock.advance(5);
  expect([ticks, stalls]).toEqual([37, 0]);
  wanted = 15;
  ticker.reschedule();
  await clock.advance(19);
  wanted = 1;
  ticker.reschedule();
  clock.stall(50);
  await clock.advance(0);
  expect([ticks, stalls], "the timer is 49 ms late").toEqual([43, 0]);
});

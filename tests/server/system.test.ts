import { expect, test } from "bun:test";
import { pause } from "../../src/engine/node/clock.ts";
import { systemClock } from "../../src/server/system.ts";

test("a timer with a delay of more than 25 days does not fire at once", async () => {
  let ended = false;
  const timer = systemClock.setTimer(2 ** 31, () => {
    ended = true;
  });
  await pause(systemClock, 50);
  timer.cancel();
  expect(ended).toBe(false);
});

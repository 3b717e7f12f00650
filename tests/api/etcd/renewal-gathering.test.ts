import { expect, test } from "bun:test";
import { RenewalGathering } from "../../../src/api/etcd/lease/renewal-gathering.ts";
import { pause } from "../../../src/engine/node/clock.ts";
import { VirtualClock } from "../../engine/node/virtual-clock.ts";

/** Returns when the renewals are served, which one stream sends at these times. An answer takes 2 ms. */
async function servedAt(sentAtMs: readonly number[]): Promise<number[]> {
  const clock = new VirtualClock();
  const served: number[] = [];
  const renew = new RenewalGathering(clock).of(async (request) => {
    served.push(clock.nowMs());
    await pause(clock, 2);
    return request;
  });
  for (const atMs of sentAtMs) clock.setTimer(atMs, () => void renew(Buffer.alloc(0)));
  await clock.advance(1000);
  return served;
}

test("renewals that follow each other's answers do not wait", async () => {
  expect(await servedAt([0, 3, 6, 9])).toEqual([0, 3, 6, 9]);
});

test("renewals in the background leave together", async () => {
  expect(await servedAt([0, 1, 5, 10, 20, 30, 200])).toEqual([0, 1, 26, 26, 26, 51, 200]);
});

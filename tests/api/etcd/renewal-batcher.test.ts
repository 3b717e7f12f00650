import { expect, test } from "bun:test";
import { RenewalBatcher } from "../../../src/api/etcd/lease/renewal-batcher.ts";
import { pause } from "../../../src/base/clock.ts";
import { VirtualClock } from "../../engine/node/virtual-clock.ts";

/**
 * Returns the time and the leases of each question, when one stream renews the leases 0, 1, … at these times. An answer takes 2 ms.
 * The lease `lone` shares no question.
 */
async function questionsOf(sentAtMs: readonly number[], lone = -1): Promise<string[]> {
  const clock = new VirtualClock();
  const leaderRequests: string[] = [];
  const renew = new RenewalBatcher(clock).createRenewFunctionForStream({
    async renew(ids) {
      leaderRequests.push(`${clock.nowMs()}: ${ids.join(" ")}`);
      await pause(clock, 2);
      return ids.map((id) => 60 + Number(id));
    },
    mayBatchRenewal: (id) => id !== BigInt(lone),
  });
  const times: number[] = [];
  for (const [id, atMs] of sentAtMs.entries())
    clock.setTimer(atMs, () => void renew(BigInt(id), (seconds) => (times[id] = seconds)));
  await clock.advance(1000);
  expect(times).toEqual(sentAtMs.map((_, id) => 60 + id));
  return leaderRequests;
}

test("renewals that follow each other's answers do not wait", async () => {
  expect(await questionsOf([0, 3, 6, 9])).toEqual(["0: 0", "3: 1", "6: 2", "9: 3"]);
});

test("renewals in the background leave together", async () => {
  expect(await questionsOf([0, 1, 5, 10, 20, 30, 200])).toEqual([
    "0: 0",
    "1: 1",
    "26: 2 3 4",
    "51: 5",
    "200: 6",
  ]);
});

test("a renewal that could fail the others has a question of its own", async () => {
  expect(await questionsOf([0, 1, 5, 10, 20], 3)).toEqual(["0: 0", "1: 1", "26: 2 4", "26: 3"]);
});

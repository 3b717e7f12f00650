/** Real nodes at sites that are far apart, in virtual time. Ticks take 10 ms, and timeouts 150 to 300 ms. */
import { expect, test } from "bun:test";
import { Random } from "../../../src/base/random.ts";
import { NodeCluster, put } from "./node-cluster.ts";

/** `trips` are the round trips between sites 0 and 1, 0 and 2, and 1 and 2. Member n stands at site n % 3. */
async function sites(trips: readonly number[], { seed = 1, size = 3 } = {}) {
  const random = new Random(seed, 1);
  const randomInt = (min: number, max: number) => random.int(min, max);
  const cluster = new NodeCluster(size, {}, { randomInt, pipelinesOnlyFullBatches: true });
  cluster.distanceMs = (a, b) => (a % 3 === b % 3 ? 0 : (trips[(a % 3) + (b % 3) - 1] as number));
  const ids = [...cluster.nodes.keys()];
  const elected = async (among = ids) => {
    await cluster.until(() => among.some((id) => cluster.isReady(id)), 20_000);
    return among.find((id) => cluster.isReady(id)) as number;
  };
  const timed = async (work: Promise<unknown>) => {
    const sinceMs = cluster.clock.nowMs();
    await cluster.finish(work);
    return cluster.clock.nowMs() - sinceMs;
  };
  const lead = async (id: number) => {
    const leader = await elected();
    await cluster.clock.advance(1000);
    if (leader !== id) await cluster.finish(cluster.node(leader).transferLeadership(id));
    await cluster.clock.advance(3000);
  };
  return { cluster, ids, elected, timed, lead };
}

const LAYOUTS = [
  [[30, 100, 70], 3],
  [[150, 250, 200], 3],
  [[330, 330, 330], 3],
  [[2, 500, 500], 3],
  [[1000, 1000, 1000], 3],
  [[150, 250, 200], 5],
] as const;

test.each(LAYOUTS)(
  "E18: with the round trips %j, %d members keep a leader, and replace a silent one in two terms",
  async (trips, size) => {
    for (let seed = 1; seed <= 4; seed++) {
      const { cluster, ids, elected } = await sites(trips, { seed, size });
      const leader = await elected();
      const { currentTerm } = cluster.node(leader);
      await cluster.clock.advance(5000);
      expect(ids.map((id) => cluster.node(id).currentTerm)).toEqual(ids.map(() => currentTerm));
      expect(cluster.isReady(leader)).toBe(true);
      cluster.isolate(leader);
      const others = ids.filter((id) => id !== leader);
      let wasAbsenceLasting = false;
      await cluster.until(() => {
        wasAbsenceLasting ||= others.some((id) => cluster.node(id).leaderAbsence.isLasting);
        return others.some((id) => cluster.isReady(id));
      }, 20_000);
      expect(cluster.node(await elected(others)).currentTerm - currentTerm).toBeLessThanOrEqual(2);
      expect(wasAbsenceLasting).toBe(false);
    }
  },
);

test("E18: a far voter does not slow the timeout of a follower near its leader", async () => {
  const { cluster, lead } = await sites([2, 500, 500]);
  await lead(0);
  cluster.isolate(0);
  await cluster.clock.advance(310);
  expect([1, 2].map((id) => cluster.node(id).status().leaderId)).toEqual([null, 0]);
});

test("a handover and the first put take three round trips", async () => {
  const { cluster, lead, timed } = await sites([250, 250, 250]);
  await lead(0);
  const work = cluster
    .node(0)
    .transferLeadership(1)
    .then(() => cluster.node(1).execute(put("k", "v")));
  expect(await timed(work)).toBeLessThan(3.2 * 250);
  expect(cluster.node(1).get("k")).toBe("v");
});

test("a far leader that is stopped waits for its handover", async () => {
  const { cluster, lead } = await sites([600, 600, 600]);
  await lead(0);
  void cluster.node(0).execute(put("k", "v"));
  await cluster.finish(cluster.node(0).stop());
  expect([1, 2].filter((id) => cluster.node(id).status().role === "leader")).toHaveLength(1);
});

test.each([
  [[2, 200, 200], 110],
  [[60, 200, 200], 170],
])("with the round trips %j, a far follower with watches applies a put within %d ms", async (trips, ms) => {
  const { cluster, lead } = await sites(trips);
  cluster.node(2).addObserver({ hasWatchingClients: () => true });
  await lead(0);
  void cluster.node(0).execute(put("k", "v"));
  await cluster.clock.advance(ms);
  expect(cluster.node(2).get("k")).toBe("v");
});

test.each([
  [0, 900],
  [500, 3000],
])("with round trips of %d ms, clients that require a leader outlast %d ms without one", async (trip, ms) => {
  const { cluster, lead } = await sites([trip, trip, trip]);
  await lead(0);
  const follower = cluster.node(1);
  cluster.isolate(1);
  await cluster.until(() => follower.status().leaderId === null);
  await cluster.clock.advance(ms - 20);
  expect(follower.leaderAbsence.isLasting).toBe(false);
  await cluster.clock.advance(40);
  expect(follower.leaderAbsence.isLasting).toBe(true);
});

test("a member that has never known a leader says so at once", () => {
  expect(new NodeCluster(3).node(0).leaderAbsence.isLasting).toBe(true);
});

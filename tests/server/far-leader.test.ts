/** Rule E19 with whole members: where the clients are decides whether a far leader stays. */
import { expect } from "bun:test";
import { leaderFirst, SimEtcdApi, startFrontend, withCluster } from "../frontend/simulated-cluster.ts";
import { longTest } from "../long-test.ts";

for (const [door, stays] of [
  ["the leader", true],
  ["a frontend", false],
] as const)
  longTest(
    `E19: a far leader whose clients call ${door} ${stays ? "stays" : "hands over, and no call fails"}`,
    () =>
      withCluster(async (site) => {
        const [leader] = await leaderFirst(site);
        const client = new SimEtcdApi(door === "the leader" ? leader : await startFrontend(site));
        const hosts = new Set(site.machines.map(({ host }) => host));
        const isFar = (from: string, to: string) =>
          hosts.has(from) && hosts.has(to) && (from === leader.host) !== (to === leader.host);
        site.network.randomLatencyUs = () => 100;
        site.network.distanceUs = (from, to) => (isFar(from, to) ? 40_000 : 0);
        const endMs = site.clock.nowMs() + 25_000;
        while (site.clock.nowMs() < endMs) {
          await client.call("KV/Put", { key: Buffer.from("k") });
          await site.sleep(50);
        }
        expect((await site.statusOf(leader))?.role === "leader").toBe(stays);
      }),
  );

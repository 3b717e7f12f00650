import { expect } from "bun:test";
import { etcdRequest } from "../../src/sim/world/clients/etcd-messages.ts";
import { longTest } from "../long-test.ts";
import { atSite } from "./recording/simulated-site.ts";

const ROUND_TRIP_MS = 400;

longTest("MoveLeader and the first put at the new leader take three round trips", () =>
  atSite(1, async (site) => {
    const hosts = new Set(site.machines.map(({ host }) => host));
    site.network.randomLatencyUs = () => 100;
    site.network.distanceUs = (from, to) =>
      from !== to && hosts.has(from) && hosts.has(to) ? 500 * ROUND_TRIP_MS : 0;
    site.callTimeoutMs = 5000;
    for (const machine of site.machines) {
      machine.flags.initialCluster = site.machines.map(({ address }) => address);
      machine.start();
    }
    await site.learnClusterIdFromEach(site.machines);
    await site.sleep(10_000);
    const roles = (await site.statusesOf(site.machines)).map((status) => status?.role);
    const [leader, successor] = ["leader", "follower"].map((role) => site.machines[roles.indexOf(role)]);
    if (leader === undefined || successor === undefined) throw new Error(`the roles are ${roles}`);
    const status = await site.callEtcdApi(successor, etcdRequest("Maintenance/Status"));
    if (typeof status === "string") throw new Error(status);
    const target = status.messageField(1).bigIntegerField(2);

    const sinceMs = site.clock.nowMs();
    const moved = await site.callEtcdApi(leader, etcdRequest("Maintenance/MoveLeader", [1, target]));
    const put = await site.callEtcdApi(successor, etcdRequest("KV/Put", [1, "k"]));
    expect([moved, put].filter((answer) => typeof answer === "string")).toEqual([]);
    expect((site.clock.nowMs() - sinceMs) / ROUND_TRIP_MS).toBeLessThan(3.4);
  }),
);

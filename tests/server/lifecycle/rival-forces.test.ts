import { expect, setDefaultTimeout } from "bun:test";
import type { SimMachine } from "../../../src/sim/lifecycle/machine.ts";
import type { ClusterSite } from "../../../src/sim/lifecycle/site.ts";
import { settingsFromSeed } from "../../../src/sim/settings.ts";
import { atSite } from "../recording/simulated-site.ts";
import { longTest } from "../../long-test.ts";

/** Only a run that hangs takes this long. */
setDefaultTimeout(600_000);

const USUAL = settingsFromSeed(1);
const WITH_NAMES = { ...USUAL, lifecycle: ["namesUnknown"] } as const;
const ROUND_TRIP_MS = 20;
/** With fixed delays, a later start shifts each step of a member by the same time. */
const STEADY = {
  ...USUAL,
  network: { ...USUAL.network, latencyMinUs: ROUND_TRIP_MS * 500, latencyMaxUs: ROUND_TRIP_MS * 500 },
  disk: { ...USUAL.disk, latencyMinUs: 5000, latencyMaxUs: 5000, slow: 0 },
};

/** Stops a cluster with the flags of the released manifest, and gives all members --force-new-cluster. */
async function shareFlag(site: ClusterSite): Promise<void> {
  const initialCluster = site.machines.map(({ address }) => address);
  for (const machine of site.machines) {
    machine.flags = { ...machine.flags, initialCluster, autoRejoin: true };
    machine.start();
  }
  for (const machine of site.machines) await site.learnClusterIdFrom(machine);
  for (const machine of site.machines) {
    machine.kill();
    machine.flags.forceNewCluster = true;
  }
}

/** Resolves to how many members have served at any time. */
async function servingWithin(site: ClusterSite, ms: number): Promise<number> {
  const served = new Set<string>();
  for (let left = ms; left > 0; left -= 20) {
    for (const { host, isServing } of site.machines) if (isServing) served.add(host);
    await site.sleep(20);
  }
  return served.size;
}

longTest.each([0, 15, 40, 100, 1000])("B10: of members that are forced %d ms apart, one serves", (gapMs) =>
  atSite(gapMs, async (site) => {
    await shareFlag(site);
    for (const [at, machine] of site.machines.toReversed().entries())
      site.clock.setTimer(at * gapMs, () => machine.start());
    expect(await servingWithin(site, 6000)).toBe(1);
  }),
);

/** Lets a member run for a few round trips at a time, between stalls that outlast an attempt to connect. */
async function stallRepeatedly(site: ClusterSite, machine: SimMachine): Promise<void> {
  for (let stall = 0; stall < 4; stall++) {
    await site.sleep(3 * ROUND_TRIP_MS);
    machine.pause();
    await site.sleep(1500);
    machine.resume();
  }
}

longTest.each([
  ["runs on", async () => {}],
  ["stalls", stallRepeatedly],
])(
  "B10: a member is forced at any moment of the start of a rival that %s, and one serves",
  async (_, disturb) => {
    const servingByGap = new Map<number, number>();
    for (let gapMs = 0; ; gapMs += 2 * ROUND_TRIP_MS) {
      let isAfterStart = false;
      const story = async (site: ClusterSite): Promise<void> => {
        await shareFlag(site);
        const [first, second = first] = site.machines;
        first.start();
        await site.sleep(gapMs);
        isAfterStart = first.isServing;
        second.start();
        const [serving] = await Promise.all([servingWithin(site, 9000), disturb(site, first)]);
        servingByGap.set(gapMs, serving);
      };
      await atSite(1, story, STEADY);
      if (isAfterStart) break;
    }
    expect(servingByGap.size).toBeGreaterThan(10);
    expect([...servingByGap].filter(([, serving]) => serving !== 1)).toEqual([]);
  },
);

longTest("B10: forced pods whose names do not exist yet wait for each other", () =>
  atSite(
    1,
    async (site) => {
      await shareFlag(site);
      const { simDns } = site.network;
      for (const machine of site.machines) {
        simDns.changedIpByHost.set(machine.host, `ip-${machine.host}`);
        simDns.dnsFaultByHost.set(machine.host, "unknown");
        machine.start();
      }
      site.clock.setTimer(25_000, () => simDns.dnsFaultByHost.clear());
      expect(await servingWithin(site, 50_000)).toBe(1);
    },
    WITH_NAMES,
  ),
);

longTest("B10: of members that were forced out of each other's reach, one goes on", () =>
  atSite(1, async (site) => {
    await shareFlag(site);
    for (const machine of site.machines) {
      site.isolatedHosts.add(machine.host);
      machine.start();
    }
    expect(await servingWithin(site, 15_000)).toBe(3);
    site.isolatedHosts.clear();
    await site.sleep(5000);
    expect(await servingWithin(site, 10_000)).toBe(1);
  }),
);

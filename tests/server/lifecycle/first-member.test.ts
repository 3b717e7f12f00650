/** A member whose flags list only itself starts on an empty disk, at an address that another cluster lists (rule P19). */
import { expect, test } from "bun:test";
import { DAY_MS } from "../../../src/base/time.ts";
import { mountEmptyVolume } from "../../../src/sim/lifecycle/disasters.ts";
import { DATA_DIRECTORY } from "../../../src/sim/lifecycle/drive.ts";
import type { SimMachine } from "../../../src/sim/lifecycle/machine.ts";
import type { ClusterSite } from "../../../src/sim/lifecycle/site.ts";
import { etcdRequest } from "../../../src/sim/world/clients/etcd-messages.ts";
import { settingsFromSeed } from "../../../src/sim/settings.ts";
import { atSite } from "../recording/simulated-site.ts";

/** A leader repeats its Claim after five seconds. */
const TWO_CLAIMS_MS = 12_000;

async function put(site: ClusterSite, machine: SimMachine, key: string): Promise<void> {
  await site.requireEventually(
    `${machine.host} accepts ${key}`,
    async () => typeof (await site.callEtcdApi(machine, etcdRequest("KV/Put", [1, key]))) !== "string",
  );
}

/** Resolves to null if the member refuses the read. */
async function keysAt(site: ClusterSite, machine: SimMachine): Promise<string | null> {
  const answer = await site.callEtcdApi(machine, etcdRequest("KV/Range", [1, "a"], [2, "z"]));
  if (typeof answer === "string") return null;
  return answer
    .repeatedMessageField(2)
    .map((pair) => pair.byteStringField(1))
    .join();
}

function untilServes(site: ClusterSite, machine: SimMachine, keys: string): Promise<void> {
  return site.requireEventually(
    `${machine.host} serves ${keys}`,
    async () => (await keysAt(site, machine)) === keys,
  );
}

function startAlone(machine: SimMachine): void {
  mountEmptyVolume(machine);
  machine.flags.initialCluster = [machine.address];
  machine.start();
}

async function bootstrap(site: ClusterSite, members: readonly SimMachine[] = site.machines): Promise<void> {
  for (const machine of members) {
    machine.flags.initialCluster = members.map(({ address }) => address);
    machine.start();
  }
  await put(site, site.machines[0], "real");
  await site.sleep(2000);
}

/** Leaves a stopped cluster with the key "real", and `machine` as a cluster of one with the key "stray". */
async function beginSecondCluster(site: ClusterSite, machine: SimMachine): Promise<void> {
  await bootstrap(site);
  for (const each of site.machines) each.kill();
  startAlone(machine);
  await put(site, machine, "stray");
}

/** Starts one of the other two members, whose claim stops the first. */
async function stopByClaimOfMinority(site: ClusterSite): Promise<void> {
  const [first, second] = site.machines;
  await beginSecondCluster(site, first);
  second?.start();
  await site.sleep(TWO_CLAIMS_MS);
  expect([first.isServing, await keysAt(site, first)]).toEqual([false, null]);
}

test.each([0, 2])("P19: member %d returns to its cluster, and reports the writes that it took alone", (at) =>
  atSite(1, async (site) => {
    const machine = site.machines[at] as SimMachine;
    await beginSecondCluster(site, machine);
    machine.kill();
    for (const each of site.machines) each.start();
    await untilServes(site, machine, "real");
    await site.sleep(TWO_CLAIMS_MS);
    expect((await site.statusOf(machine))?.vitals?.setAsideWrites).toContain(`server_${at}.replaced-`);
  }),
);

test("P19: it refuses clients from the first Raft message on, seconds before the claim", () =>
  atSite(1, async (site) => {
    const [first] = site.machines;
    await bootstrap(site);
    first.kill();
    await site.sleep(3000);
    startAlone(first);
    await site.sleep(1500);
    const answers = new Set<string | null>();
    await site.pollUntil(async () => answers.add(await keysAt(site, first)).has("real"));
    expect(answers.difference(new Set([null]))).toEqual(new Set(["real"]));
  }));

test("P19: a claimed member serves nothing after a restart, and rejoins once a majority runs", () =>
  atSite(1, async (site) => {
    const [first, ...others] = site.machines;
    await stopByClaimOfMinority(site);
    for (const each of site.machines) each.kill();
    first.start();
    await site.sleep(TWO_CLAIMS_MS);
    expect(first.isServing).toBe(false);
    for (const each of others) each.start();
    await untilServes(site, first, "real");
  }));

test.each(["deletes the marker", "forces a cluster"])(
  "P19: an operator who %s keeps the new cluster",
  (way) =>
    atSite(1, async (site) => {
      const [first] = site.machines;
      await stopByClaimOfMinority(site);
      for (const each of site.machines) each.kill();
      if (way === "forces a cluster") first.flags.forceNewCluster = true;
      else await first.drive.disk.mount().removeFile(`${DATA_DIRECTORY}/server_0/claimed`);
      first.start();
      await untilServes(site, first, "stray");
    }),
);

test("P19: a member that is killed while it sets its files aside still returns, and keeps them", () =>
  atSite(1, async (site) => {
    const [first] = site.machines;
    await stopByClaimOfMinority(site);
    const isHalfMoved = (): boolean =>
      first.drive.volume.files().some(({ path }) => /replaced-.*\.tmp\//.test(path));
    let wasKilled = false;
    first.drive.onOperation = () => {
      if (wasKilled || !isHalfMoved()) return;
      wasKilled = true;
      site.environment.timeline.schedule(0, () => {
        first.kill();
        first.start();
      });
    };
    for (const each of site.machines) each.start();
    await untilServes(site, first, "real");
    expect([wasKilled, isHalfMoved()]).toEqual([true, false]);
    const stored = first.drive.volume
      .dataFiles()
      .filter(({ file }) => Buffer.from(file.read()).includes("stray"));
    expect(stored).not.toBeEmpty();
  }));

test("P19: a claimed member of two stops, and keeps its files in place, because it cannot rejoin", () =>
  atSite(
    1,
    async (site) => {
      await stopByClaimOfMinority(site);
      expect(site.machines[0].drive.volume.files().filter(({ path }) => path.includes("replaced"))).toEqual(
        [],
      );
    },
    settingsFromSeed(1),
    2,
  ));

test("P19: a cluster of one that is a day old keeps serving when a given-up cluster returns", () =>
  atSite(1, async (site) => {
    const [first] = site.machines;
    let epochMs = 1_800_000_000_000;
    for (const machine of site.machines)
      machine.serverDependencyOverrides = { nowEpochMs: () => epochMs + site.clock.nowMs() };
    await beginSecondCluster(site, first);
    epochMs += DAY_MS;
    for (const each of site.machines) each.start();
    expect(await site.pollUntil(async () => (await keysAt(site, first)) !== "stray", TWO_CLAIMS_MS)).toBe(
      false,
    );
    expect((await site.statusOf(first))?.vitals?.claimedBy).toBeString();
  }));

test("P19: a cluster of one keeps its data when another cluster adds its address by mistake", () =>
  atSite(
    1,
    async (site) => {
      const [first] = site.machines;
      const single = site.machines[3] as SimMachine;
      await bootstrap(site, site.machines.slice(0, 3));
      startAlone(single);
      await put(site, single, "own");
      const add = etcdRequest("Cluster/MemberAdd", [1, `http://${single.address}`]);
      await site.requireEventually(
        "the addition",
        async () => typeof (await site.callEtcdApi(first, add)) !== "string",
      );
      await site.sleep(TWO_CLAIMS_MS);
      expect([await keysAt(site, single), single.lastExitError]).toEqual(["own", ""]);
      expect((await site.statusOf(single))?.vitals?.claimedBy).toBeString();
    },
    settingsFromSeed(1),
    4,
  ));

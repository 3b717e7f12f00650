import { expect, test } from "bun:test";
import { RpcClient } from "../../../src/net/rpc-client.ts";
import { nestedField, etcdRequest } from "../../../src/sim/world/clients/etcd-messages.ts";
import { toStatusReplyEvents } from "../../../src/api/journal/journal-service.ts";
import { mergeJournals } from "../../../src/api/journal/merge.ts";
import type { SimMachine } from "../../../src/sim/lifecycle/machine.ts";
import type { ClusterSite } from "../../../src/sim/lifecycle/site.ts";
import { longTest, testSeeds } from "../../long-test.ts";
import { wallTimeWithoutDriftMs } from "../../../src/sim/world/os/host-process.ts";
import { atSite } from "./simulated-site.ts";

const nowOf = (site: ClusterSite) => Math.floor(wallTimeWithoutDriftMs(site.environment.timeline));

async function eventsOf(site: ClusterSite, sinceMs: number) {
  const journals = [];
  for (const [to, { address, isServing }] of site.machines.entries()) {
    if (!isServing) continue;
    const client = new RpcClient("Journal", address, site.authenticator.privilegedDialer);
    journals.push((await client.call("Events", { sinceMs, to }, 1000)).events);
  }
  return mergeJournals(journals);
}

async function leaderOf(site: ClusterSite): Promise<[number, SimMachine]> {
  for (const [id, machine] of site.machines.entries())
    if (!site.isolatedHosts.has(machine.host) && (await site.statusOf(machine))?.role === "leader")
      return [id, machine];
  throw new Error("no leader");
}

async function begin(site: ClusterSite) {
  await site.bootstrap();
  if (!site.isAuthEnabled) await site.enableAuthentication();
  await site.sleep(2000);
  return nowOf(site);
}

const addUser = (name: string) => etcdRequest("Auth/UserAdd", [1, name], nestedField(3, [1, 1]));
const kindsOf = (events: readonly { kind: string; cause: string }[]) =>
  events.map(({ kind, cause }) => `${kind} ${cause}`.trim());

testSeeds(
  { quick: 1, all: 12 },
  "after a night and a restart of all members, each incident is there once, in order, with its cause and time (seed %d)",
  (seed) =>
    atSite(seed, async (site) => {
      const sinceMs = await begin(site);
      const expected: [string, number][] = [];
      const step = async (act: () => unknown, ...events: string[]) => {
        for (const event of events) expected.push([event, nowOf(site)]);
        await act();
        await site.sleep(4000);
      };
      const [firstId, first] = await leaderOf(site);
      await step(() => first.kill(), "crashed gone", "elected crashed");
      await step(() => first.start(), "started");
      const [secondId, second] = await leaderOf(site);
      await step(() => site.isolatedHosts.add(second.host), "unreachable partition", "elected partition");
      await step(() => site.isolatedHosts.clear(), "reachable");
      const [thirdId, third] = await leaderOf(site);
      third.drive.disk.capacityBytes = 0;
      await step(
        () => site.callEtcdApi(second, etcdRequest("KV/Put", [1, "key"])),
        "diskFull",
        "elected diskFull",
      );
      await step(() => (third.drive.disk.capacityBytes = Infinity), "diskHasSpace");
      await step(
        async () => {
          await site.callEtcdApi(first, addUser("eve"));
          await site.callEtcdApi(first, addUser("eve"));
          await site.callEtcdApi(second, etcdRequest("Auth/UserGrantRole", [1, "eve"], [2, "root"]));
          await site.callEtcdApi(third, etcdRequest("Auth/UserDelete", [1, "eve"]));
        },
        "userChanged addUser",
        "userChanged grantRole",
        "userChanged deleteUser",
      );
      const morningMs = nowOf(site);
      for (const machine of site.machines) machine.losePower();
      for (const machine of site.machines) machine.start();
      await site.sleep(3000);

      const all = (await eventsOf(site, sinceMs)).filter(({ kind }) => kind !== "warning");
      const night = all.filter(({ timeMs }) => timeMs < morningMs - 10);
      expect(kindsOf(night).map((kind) => kind.replace("leaderFound", "reachable"))).toEqual(
        expected.map(([kind]) => kind),
      );
      for (const [at, { timeMs }] of night.entries())
        expect(Math.abs(timeMs - (expected[at]?.[1] ?? 0))).toBeLessThan(2000);
      expect(night.flatMap(({ formerLeader }) => formerLeader ?? [])).toEqual([firstId, secondId, thirdId]);
      expect(night.at(-2)).toMatchObject({
        text: 'user "eve" was granted the role "root"',
        user: "root",
      });
      expect(all.slice(night.length).filter(({ kind }) => kind === "crashed")).toHaveLength(3);
    }),
);

longTest("a clean stop is known while the member is down, and without a majority", () =>
  atSite(1, async (site) => {
    const sinceMs = await begin(site);
    const [id, leader] = await leaderOf(site);
    await leader.stop();
    await site.sleep(3000);
    (await leaderOf(site))[1].kill();
    await site.sleep(3000);
    const events = await eventsOf(site, sinceMs);
    expect(kindsOf(events)).toEqual(["stopped", "elected stopped", "unreachable gone", "noLeader"]);
    expect(toStatusReplyEvents(events, new Map())).toMatchObject([
      { kind: "unreachable", id },
      { kind: "elected" },
      { kind: "unreachable" },
    ]);
  }),
);

test("a change of members through a follower has its author, and a jump of a clock is recorded", () =>
  atSite(2, async (site) => {
    let aheadMs = 0;
    site.machines[0].serverDependencyOverrides = { nowEpochMs: () => nowOf(site) + aheadMs };
    const sinceMs = await begin(site);
    const [id] = await leaderOf(site);
    await site.callEtcdApi(
      site.machines[(id + 1) % 3] ?? expect.unreachable(),
      etcdRequest("Cluster/MemberAdd", [1, "http://spare:1"]),
    );
    await site.sleep(2000);
    aheadMs = -3 * 86_400_000;
    await site.sleep(1000);
    expect(await eventsOf(site, sinceMs)).toMatchObject([
      { kind: "added", member: 3, user: "root" },
      { kind: "clockJumped", member: 0, text: "had its clock jump 3 d back" },
    ]);
  }));

longTest("crashes that cost the majority have its time, also without the journal of the survivor", () =>
  atSite(3, async (site) => {
    const sinceMs = await begin(site);
    const [, leader] = await leaderOf(site);
    const followers = site.machines.filter((machine) => machine !== leader);
    for (const machine of followers) machine.kill();
    for (const machine of followers) {
      await site.sleep(5000);
      machine.start();
    }
    await site.sleep(1000);
    leader.kill();
    const crashes = (await eventsOf(site, sinceMs)).filter(({ kind }) => kind === "crashed");
    expect(crashes.map(({ timeMs }) => timeMs - sinceMs < 2000)).toEqual([true, true]);
  }),
);

test.each([
  ["leader", "killed"],
  ["leader", "cut off"],
  ["follower", "killed"],
  ["follower", "cut off"],
])("the failure that costs the majority is an event while it lasts: the %s is %s", (role, how) =>
  atSite(1, async (site) => {
    await begin(site);
    const [leaderId] = await leaderOf(site);
    site.machines[(leaderId + 1) % 3]?.kill();
    await site.sleep(3000);
    const sinceMs = nowOf(site) - 1000;
    const followerId = (leaderId + 2) % 3;
    const [victim, survivor] = role === "leader" ? [leaderId, followerId] : [followerId, leaderId];
    if (how === "cut off") site.isolatedHosts.add(site.machines[victim]?.host ?? "");
    site.machines[victim]?.kill();
    await site.sleep(5000);
    const outages = (await eventsOf(site, sinceMs)).filter(({ kind }) => kind !== "warning");
    expect(outages).toMatchObject([
      { kind: "unreachable", member: victim },
      { kind: "noLeader", member: survivor },
    ]);
  }),
);

test("a client's compaction is one event with its author, and a refused one is none", () =>
  atSite(1, async (site) => {
    const sinceMs = await begin(site);
    const [, leader] = await leaderOf(site);
    await site.callEtcdApi(leader, etcdRequest("KV/Put", [1, "key"]));
    for (const revision of [2, 2, 999])
      await site.callEtcdApi(leader, etcdRequest("KV/Compact", [1, revision]));
    await site.sleep(1000);
    expect(await eventsOf(site, sinceMs)).toMatchObject([
      {
        kind: "compacted",
        text: "the history before revision 2 was compacted",
        user: "root",
      },
    ]);
  }));

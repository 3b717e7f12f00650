/** Stories of whole members with --auto-join, in virtual time. `awaitDesiredSize` checks the members, and every acknowledged write. */
import { expect } from "bun:test";
import { requireDefined } from "../../../src/base/assert.ts";
import { RpcClient } from "../../../src/net/rpc-client.ts";
import { describeError } from "../../../src/base/errors.ts";
import { callMemberOnce } from "../../../src/net/probe.ts";
import type { SimMachine } from "../../../src/sim/lifecycle/machine.ts";
import { Volume } from "../../../src/sim/lifecycle/volume.ts";
import { StatefulSetInstallation } from "../../../src/sim/resizing/installation.ts";
import { loseMajority } from "../../../src/sim/resizing/losses.ts";
import { settingsFromSeed } from "../../../src/sim/settings.ts";
import { etcdRequest } from "../../../src/sim/world/clients/etcd-messages.ts";
import { longTest } from "../../long-test.ts";
import { atSite } from "../recording/simulated-site.ts";

class Story extends StatefulSetInstallation {
  pod(ordinal: number): SimMachine {
    return requireDefined(this.site.machines[ordinal], "the site has the machine");
  }

  async resize(...sizes: readonly number[]): Promise<void> {
    for (const size of sizes) {
      await this.statefulSet.scale(size);
      if (size > 0) await this.awaitDesiredSize();
    }
  }

  /** Resolves to the ids that pod 0 lists, with "L" for a learner. */
  async members(): Promise<string> {
    const status = await this.site.statusOf(this.pod(0));
    return (status?.members ?? []).map(({ id, voter }) => `${id}${voter ? "" : "L"}`).join(" ");
  }

  logs(text: string): Promise<void> {
    return this.site.requireEventually(`a pod logs "${text}"`, () =>
      this.statefulSet.logLines.some((line) => line.includes(text)),
    );
  }

  keptAt(ordinal: number): readonly string[] {
    return this.pod(ordinal)
      .drive.volume.root.names()
      .filter((name) => name.startsWith("raftkv-re"));
  }
}

function story(name: string, run: (it: Story) => Promise<void>, hasPlatform = true): void {
  const outcomes = { done: 0, unknown: 0, failed: 0 };
  const settings = { ...settingsFromSeed(1), lifecycle: ["resized" as const] };
  longTest(name, () => atSite(1, (site) => run(new Story(site, outcomes, hasPlatform)), settings, 7));
}

story("a cluster goes through 1, 2, 1, 3, 5, 3, 0 and 5 members, and over 0 to 3", async (it) => {
  await it.resize(1, 2);
  await it.site.requireEventually("the learner serves", () => it.clients.put(it.pod(1)));
  await it.resize(1, 3, 5, 3, 0, 5, 0, 3);
  // Id 1 is never used again. A request to be added that the leader has to refuse uses up an id, too.
  expect(await it.members()).toMatch(/^0 [2-9] [2-9]$/);
  expect([it.keptAt(0).length, it.keptAt(3).length]).toEqual([0, 1]);
});

story("M9: from 7 to 3, the pods vote after SIGTERM until they are removed, also the leader", async (it) => {
  await it.resize(3, 7);
  const to = requireDefined((await it.site.statusOf(it.pod(6)))?.id, "it runs");
  await callMemberOnce(
    it.site.authenticator.privilegedDialer,
    it.pod(0).address,
    "TransferLeadership",
    { to },
    5000,
  );
  const startMs = it.site.clock.nowMs();
  await it.statefulSet.scale(3);
  expect(await it.members()).toBe("0 1 2");
  expect(it.site.clock.nowMs() - startMs).toBeLessThan(15_000);
  await it.awaitDesiredSize();
});

story("M7, M9: a StatefulSet whose ordinals start at 1 gets its voters, grows and shrinks", async (it) => {
  await it.statefulSet.startOrdinalsAt(1);
  await it.resize(3, 5, 3);
});

story("M9: the members follow a change of the first ordinal", async (it) => {
  await it.resize(3);
  for (const firstOrdinal of [1, 3, 2, 0]) {
    await it.statefulSet.startOrdinalsAt(firstOrdinal);
    await it.awaitDesiredSize();
  }
});

story("M9: a first ordinal that leaves out the only voter is mended by setting it back", async (it) => {
  await it.resize(1);
  await it.statefulSet.startOrdinalsAt(1);
  await it.site.sleep(30_000);
  expect(await it.clients.put(it.pod(1))).toBe(false);
  await it.statefulSet.startOrdinalsAt(0);
  await it.awaitDesiredSize();
});

story("M9: a first ordinal that leaves out all voters loses no write", async (it) => {
  await it.resize(3, 0);
  await it.statefulSet.startOrdinalsAt(4);
  await it.statefulSet.scale(3);
  await it.site.sleep(60_000);
  expect(await it.clients.put(it.pod(4))).toBe(false);
  await it.statefulSet.startOrdinalsAt(0);
  await it.awaitDesiredSize();
});

story("M9: a sole voter asks for a third member only if three are wanted", async (it) => {
  const asks = async (): Promise<boolean> => {
    await it.site.sleep(10_000);
    return (await it.site.statusOf(it.pod(0)))?.vitals?.needsThirdMember === true;
  };
  for (const size of [1, 2]) {
    await it.resize(size);
    expect(await asks()).toBe(false);
  }
  it.site.isolatedHosts.add("m2");
  await it.statefulSet.scale(3);
  expect(await asks()).toBe(true);
  it.site.isolatedHosts.clear();
  await it.awaitDesiredSize();
  expect(await asks()).toBe(false);
});

story("M9: SIGTERM and silence remove no wanted member, and it stops at once", async (it) => {
  await it.resize(5);
  const startMs = it.site.clock.nowMs();
  await it.pod(4).stop(30_000);
  expect(it.site.clock.nowMs() - startMs).toBeLessThan(3000);
  await it.site.sleep(30_000);
  expect(await it.members()).toBe("0 1 2 3 4");
});

story("a size that has lost the majority is mended by scaling back", async (it) => {
  await it.resize(3, 7, 0);
  await it.statefulSet.scale(3);
  await it.site.sleep(10_000);
  expect(await it.clients.put(it.pod(0))).toBe(false);
  await it.resize(7);
  await it.statefulSet.scale(1);
  await it.resize(3);
  expect(await it.members()).toBe("0 1 2");
});

story(
  "M8, M10: a new cluster waits for all pods, and refuses clients until it has three voters",
  async (it) => {
    it.site.isolatedHosts.add("m2");
    await it.statefulSet.scale(3);
    await it.site.sleep(10_000);
    expect(it.statefulSet.platform.clusterRecord).toBeNull();
    it.site.isolatedHosts.clear();
    it.statefulSet.platform.onCompareAndSwap = () => it.site.isolatedHosts.add("m2");
    await it.site.sleep(15_000);
    await it.statefulSet.delete(it.pod(0));
    await it.site.sleep(10_000);
    await it.logs("scale to 1");
    expect([await it.members(), it.site.ledgerOfWrites.acknowledgedWriteIds]).toEqual(["0 1L", []]);
    it.statefulSet.platform.onCompareAndSwap = () => {};
    it.site.isolatedHosts.clear();
    await it.awaitDesiredSize();
  },
);

story("M10: one voter serves while it grows, and a learner's volume may be lost, and return", async (it) => {
  await it.resize(1);
  it.site.isolatedHosts.add("m2");
  await it.statefulSet.scale(3);
  await it.site.sleep(15_000);
  const first = it.statefulSet.replaceVolume(it.pod(1), new Volume());
  await it.site.sleep(15_000);
  const second = it.statefulSet.replaceVolume(it.pod(1), first);
  await it.statefulSet.delete(it.pod(0));
  await it.site.sleep(15_000);
  expect([await it.members(), await it.clients.put(it.pod(0))]).toEqual(["0 1L", true]);
  it.site.isolatedHosts.clear();
  await it.awaitDesiredSize();
  it.statefulSet.replaceVolume(it.pod(1), second);
  await it.logs("retired");
  await it.awaitDesiredSize();
});

story("files of removed members are deleted in the end, and a damaged one joins, too", async (it) => {
  await it.resize(3, 4, 3, 4, 3, 4, 0, 3);
  for (const { name, parent } of it.pod(3).drive.volume.logFiles()) parent.remove(name);
  it.site.isolatedHosts.add("m3");
  await it.statefulSet.scale(4);
  await it.logs("damaged");
  it.site.isolatedHosts.clear();
  await it.awaitDesiredSize();
  await it.site.sleep(15_000);
  expect(it.keptAt(3)).toHaveLength(2);
});

story("members restart and rejoin without the API, and a leader recreates the record", async (it) => {
  const { platform } = it.statefulSet;
  await it.resize(3, 0);
  const clusterId = platform.clusterRecord?.clusterId;
  Object.assign(platform, { isDown: true, clusterRecord: null });
  it.pod(0).drive.mount(new Volume());
  await it.resize(3);
  platform.isDown = false;
  await it.logs("recorded the running cluster");
  expect(platform.clusterRecord?.clusterId).toBe(clusterId);
});

story("M8: files that the record does not name stop serving, and stay in place", async (it) => {
  await it.resize(1);
  it.statefulSet.platform.clusterRecord = { clusterId: "other", replaced: [], version: "other" };
  await it.logs("Mount the right volume");
  expect([await it.clients.put(it.pod(0)), it.keptAt(0)]).toEqual([false, []]);
  it.statefulSet.platform.clusterRecord = null;
  await it.awaitDesiredSize();
});

story("a member that cannot read its files waits, does not count as lost, and tries again", async (it) => {
  await it.resize(1, 0);
  it.pod(0).drive.injectedErrors.add({ code: "EIO", pathPattern: /log-/, filesAtInjection: new Set() });
  await it.statefulSet.scale(1);
  await it.logs("EIO");
  expect(await it.site.statusOf(it.pod(0))).toBeNull();
  it.pod(0).drive.injectedErrors.clear();
  await it.awaitDesiredSize();
});

story("M11: a copy from the time of one voter never leads, and is kept", async (it) => {
  await it.resize(1, 0);
  const copy = it.pod(0).drive.volume.copy();
  await it.resize(3, 0);
  it.pod(0).ignoresStartRequests = true;
  await it.statefulSet.scale(3);
  await it.site.requireEventually("the others serve", () => it.clients.put(it.pod(1)));
  it.pod(0).ignoresStartRequests = false;
  it.statefulSet.replaceVolume(it.pod(0), copy);
  await it.awaitDesiredSize();
  expect(it.keptAt(0)).toEqual([expect.stringContaining("raftkv-replaced-")]);
});

story(
  "M11: such a copy serves nobody while its peers are silent, and the API is slow to answer",
  async (it) => {
    await it.resize(1, 0);
    const copy = it.pod(0).drive.volume.copy();
    await it.resize(3, 0);
    const acknowledged = [...it.site.ledgerOfWrites.acknowledgedWriteIds];
    it.pod(0).drive.mount(copy);
    it.statefulSet.platform.isDown = true;
    await it.statefulSet.scale(1);
    await it.site.sleep(15_000);
    it.statefulSet.platform.isDown = false;
    await it.site.sleep(30_000);
    expect(it.site.ledgerOfWrites.acknowledgedWriteIds).toEqual(acknowledged);
    await it.resize(3);
  },
);

story(
  "M11: a true lone voter starts without the API, and may crash while its growth is recorded",
  async (it) => {
    const { platform } = it.statefulSet;
    await it.resize(1, 0);
    platform.isDown = true;
    await it.resize(1);
    platform.isDown = false;
    platform.onCompareAndSwap = () => it.statefulSet.crash(it.pod(0));
    await it.resize(3);
    expect(platform.clusterRecord?.grownAt).toBeGreaterThan(0);
    expect(it.keptAt(0)).toEqual([]);
  },
);

story("a cluster shrinks although the API keeps failing", async (it) => {
  await it.resize(3, 4);
  it.statefulSet.platform.responseLossChance = 0.4;
  await it.resize(3);
  expect(await it.members()).toBe("0 1 2");
});

story("M7: a leader adds only a proven and wanted server that waits at its address", async (it) => {
  await it.resize(1);
  it.pod(1).ignoresStartRequests = true;
  await it.statefulSet.scale(2);
  const { privilegedDialer, dialer } = it.site.authenticator;
  const clusterId = it.statefulSet.platform.clusterRecord?.clusterId ?? "";
  const admit = (ordinal: number, caller = privilegedDialer): Promise<unknown> => {
    const applicant = { clusterId, name: "new", peerUrl: `http://${it.pod(ordinal).address}` };
    return callMemberOnce(caller, it.pod(0).address, "Admit", applicant, 5000).catch(describeError);
  };
  expect(await admit(1, dialer)).toContain("needs a peer certificate");
  expect(await admit(1)).toContain("cannot reach");
  expect(await admit(2)).toContain("not among the 2 wanted");
  expect(await it.members()).toBe("0");
});

story(
  "without a platform, members join, and one that an operator removes stays out",
  async (it) => {
    await it.resize(3, 4);
    it.statefulSet.replaceVolume(it.pod(0), new Volume());
    await it.awaitDesiredSize();
    const list = await it.site.callEtcdApi(it.pod(0), etcdRequest("Cluster/MemberList"));
    const last = typeof list === "string" ? undefined : list.repeatedMessageField(2).at(-1);
    const id = requireDefined(last, "the members are listed").bigIntegerField(1);
    await it.site.callEtcdApi(it.pod(0), etcdRequest("Cluster/MemberRemove", [1, id]));
    await it.logs("To add it again");
    await it.site.sleep(10_000);
    expect(await it.members()).toBe("0 1 2");
    await it.resize(3);
    it.pod(3).drive.mount(new Volume());
    await it.resize(4);
    expect(await it.members()).toBe("0 1 2 4");
  },
  false,
);

story("a survivor that has restarted for an order waits out a short outage of the platform", async (it) => {
  const { site, statefulSet } = it;
  await it.resize(3);
  let exits = 0;
  for (const pod of statefulSet.pods) {
    pod.onExit = () => {
      exits += 1;
      statefulSet.platform.isDown = true;
      site.clock.setTimer(4000, () => (statefulSet.platform.isDown = false));
    };
  }
  await loseMajority(it);
  await it.awaitDesiredSize();
  expect(exits).toBe(1);
});

story("the first status after a scale-up has the answers of the new members", async (it) => {
  const client = new RpcClient("FrontEnd", it.pod(0).address, it.site.authenticator.privilegedDialer);
  const answering = async (): Promise<number> =>
    (await client.call("Status", {}, 5000)).members.filter(({ reachable }) => reachable).length;
  await it.resize(3);
  expect(await answering()).toBe(3);
  await it.resize(5);
  expect(await answering()).toBe(5);
  client.close();
});

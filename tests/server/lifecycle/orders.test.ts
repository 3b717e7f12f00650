/** The guards of orders, and orders without a platform. The simulator's resizing runs have the usual cases. */
import { expect, setDefaultTimeout, test } from "bun:test";
import { requireDefined } from "../../../src/base/assert.ts";
import { formatRecoveryOrder, parseRecoveryOrder } from "../../../src/server/lifecycle/model/order.ts";
import { snapshotIndexOf } from "../../../src/engine/storage/server-files.ts";
import { callMemberOnce } from "../../../src/net/probe.ts";
import { takeBackup } from "../../../src/sim/lifecycle/disasters.ts";
import type { SimMachine } from "../../../src/sim/lifecycle/machine.ts";
import { Volume } from "../../../src/sim/lifecycle/volume.ts";
import { StatefulSetInstallation } from "../../../src/sim/resizing/installation.ts";
import { awaitPatternInPodLogs } from "../../../src/sim/resizing/losses.ts";
import { settingsFromSeed } from "../../../src/sim/settings.ts";
import { atSite } from "../recording/simulated-site.ts";
import { longTest } from "../../long-test.ts";

/** Only a run that hangs takes this long. */
setDefaultTimeout(600_000);

const SETTINGS = { ...settingsFromSeed(18), lifecycle: ["resized"] } as const;
const ORDER = /recover=([^\s"']+)/;

/** Runs a story about a cluster. A cluster that the story does not expect, or a lost write, fails it. */
function installed(
  story: (it: StatefulSetInstallation, clusterId: string) => Promise<void>,
  hasPlatform = true,
  size = 3,
): Promise<void> {
  return atSite(
    1,
    async (site) => {
      const it = new StatefulSetInstallation(site, { done: 0, unknown: 0, failed: 0 }, hasPlatform);
      await it.statefulSet.scale(size);
      await it.awaitDesiredSize();
      await story(it, await clusterOf(it));
    },
    SETTINGS,
    Math.max(3, size),
  );
}

async function clusterOf({ site }: StatefulSetInstallation): Promise<string> {
  return requireDefined(await site.statusOf(site.machines[0]), "the first member runs").clusterId;
}

/** Leaves only the last member its volume. */
async function loseOthers({ site, statefulSet }: StatefulSetInstallation): Promise<void> {
  const kept = [...site.ledgerOfWrites.acknowledgedWriteIds];
  await site.sleep(1000);
  for (const pod of statefulSet.pods.slice(0, -1)) statefulSet.replaceVolume(pod, new Volume());
  await site.sleep(2500);
  site.ledgerOfWrites.acknowledgedWriteIds = kept;
}

async function restartWith({ statefulSet }: StatefulSetInstallation, order: string): Promise<void> {
  statefulSet.platform.recoveryOrder = order;
  await Promise.all(statefulSet.pods.map((pod) => statefulSet.delete(pod)));
}

/** Restarts the last member with a log that has lost its end, which a force accepts, or with a checkpoint that nothing can read. */
async function damageLast(
  { site, statefulSet, clients }: StatefulSetInstallation,
  what: "log" | "checkpoint",
): Promise<void> {
  const pod = requireDefined(statefulSet.pods.at(-1), "there is a member");
  await callMemberOnce(site.authenticator.privilegedDialer, pod.address, "TakeSnapshot", {}, 5000);
  for (let left = 3; left > 0; left--) await clients.put(pod);
  // With its held log files, the member could do without the checkpoint.
  await site.sleep(what === "log" ? 2000 : 15_000);
  await pod.stop();
  const { volume } = pod.drive;
  const files =
    what === "log"
      ? volume.logFiles().slice(-1)
      : volume.files().filter(({ name }) => snapshotIndexOf(name) !== null);
  expect(files).not.toBeEmpty();
  for (const { name, parent } of files) parent.remove(name);
  for (const other of statefulSet.pods.slice(0, -1)) statefulSet.replaceVolume(other, new Volume());
  await site.sleep(2500);
  site.ledgerOfWrites.acknowledgedWriteIds = [];
  clients.expectsNewCluster = true;
  pod.start();
}

test("an order has one spelling", () => {
  for (const text of ["c@3:force:a", "c:force:a:b+d", "none:restore", "c@1:empty"])
    expect(formatRecoveryOrder(requireDefined(parseRecoveryOrder(text), text))).toBe(text);
  for (const text of ["", "c", "c:force", "c@x:empty", ":empty", "c:empty:a", "true"])
    expect(parseRecoveryOrder(text)).toBeNull();
});

longTest("B9: a force waits for silent members, unless it names them as lost", () =>
  installed(async (it, id) => {
    const { statefulSet, site, clients } = it;
    const lost = statefulSet.pods.slice(0, 2);
    for (const pod of lost) pod.ignoresStartRequests = true;
    await loseOthers(it);
    statefulSet.platform.recoveryOrder = `${id}:force:m2`;
    expect(await awaitPatternInPodLogs(it, /files of (.*?) are lost\./)).toBe("m0, m1");
    statefulSet.platform.recoveryOrder = await awaitPatternInPodLogs(it, ORDER);
    expect(statefulSet.platform.recoveryOrder).toEndWith(":force:m2:m0+m1");
    await site.requireEventually(
      "the record is swapped",
      () => statefulSet.platform.clusterRecord?.clusterId !== id,
    );
    clients.expectsNewCluster = true;
    for (const pod of lost) pod.ignoresStartRequests = false;
    await statefulSet.scale(3);
    await it.awaitDesiredSize();
  }),
);

longTest("B9: wrong orders leave a survivor alone, and say why", () =>
  installed(async (it, id) => {
    await loseOthers(it);
    const reasons = {
      [`${id}:empty`]: "m2 still has files",
      [`${id}:force:m0`]: "m0 has no files",
      [`${id}@0:force:m2`]: "it is void",
      "other:force:m2": `the cluster is ${id} now`,
      yes: "it must be ID",
    };
    for (const [order, why] of Object.entries(reasons)) {
      it.statefulSet.platform.recoveryOrder = order;
      expect(await awaitPatternInPodLogs(it, new RegExp(`m2: .* ${order} has no effect: (.*)`))).toStartWith(
        why,
      );
    }
    expect(it.statefulSet.platform.clusterRecord?.clusterId).toBe(id);
  }),
);

longTest("B9: the learner of size 2 can be the survivor", () =>
  installed(
    async (it, id) => {
      await loseOthers(it);
      it.statefulSet.platform.recoveryOrder = await awaitPatternInPodLogs(it, ORDER);
      it.clients.expectsNewCluster = true;
      await it.site.requireEventually(
        "the record is swapped",
        () => it.statefulSet.platform.clusterRecord?.clusterId !== id,
      );
      await it.statefulSet.scale(3);
      await it.awaitDesiredSize();
      expect(await clusterOf(it)).not.toBe(id);
    },
    true,
    2,
  ),
);

longTest("B9: a new installation restores only an intact backup, from a member, and for its own order", () =>
  installed(async (it, id) => {
    const { site, statefulSet, clients } = it;
    const [first] = site.machines;
    const kept = [...site.ledgerOfWrites.acknowledgedWriteIds];
    const backup = requireDefined(await takeBackup(site, first), "the cluster has a leader");
    for (const pod of statefulSet.pods) statefulSet.replaceVolume(pod, new Volume());
    statefulSet.platform.recoveryOrder = "none:restore";
    expect(await awaitPatternInPodLogs(it, /source of none:restore instead, run "(.*?)"/)).toStartWith(
      "kubectl delete configmap m-cluster",
    );
    statefulSet.logLines = [];
    statefulSet.platform.clusterRecord = null;
    statefulSet.platform.recoveryOrder = `${id}:restore`;
    statefulSet.platform.recoveryOrder = await awaitPatternInPodLogs(it, /recover=(none:restore)/);
    await awaitPatternInPodLogs(it, /(has not arrived)/);
    const send = (
      order: string,
      data: Buffer,
      dialer = site.authenticator.privilegedDialer,
    ): Promise<string> =>
      callMemberOnce(dialer, first.address, "Restore", { order, data, isComplete: true }, 2000).then(
        () => "",
        String,
      );
    expect(await send(`${id}:restore`, backup)).toContain("needs no backup");
    expect(await send("none:restore", backup, site.authenticator.dialer)).toMatch(
      /only a member|only for servers/,
    );
    expect(await send("none:restore", backup.subarray(0, -1))).toBe("");
    await awaitPatternInPodLogs(it, /(has failed)/);
    site.ledgerOfWrites.acknowledgedWriteIds = kept;
    clients.expectsNewCluster = true;
    await site.requireEventually(
      "the backup is accepted",
      async () => (await send("none:restore", backup)) === "",
    );
    await awaitPatternInPodLogs(it, /(none:restore has been carried out)/);
    await it.awaitDesiredSize();
  }),
);

longTest("B9: without a platform, flags that have met a leader are void, and the advised ones act once", () =>
  installed(async (it, id) => {
    await restartWith(it, `${id}:force:m2`);
    await awaitPatternInPodLogs(it, /m2: .*(is void)/);
    await loseOthers(it);
    const flags = await awaitPatternInPodLogs(it, /m2: .*"--replace-cluster (.*?)"/);
    it.clients.expectsNewCluster = true;
    await restartWith(it, flags);
    await it.awaitDesiredSize();
    const forced = await clusterOf(it);
    expect(forced).not.toBe(id);
    await restartWith(it, it.statefulSet.platform.recoveryOrder);
    await it.awaitDesiredSize();
    expect(await clusterOf(it)).toBe(forced);
  }, false),
);

longTest("B9: without a platform, a fresh start spares a majority that restarts together", () =>
  installed(async (it, id) => {
    await restartWith(it, `${id}:empty`);
    await it.awaitDesiredSize();
    expect(await clusterOf(it)).toBe(id);
  }, false),
);

longTest.each(["restore", "empty"])(
  "B9: without a platform, the order %s keeps the files of a minority",
  (kind) =>
    installed(async (it, id) => {
      const { site, statefulSet, clients } = it;
      const kept = kind === "restore" ? [...site.ledgerOfWrites.acknowledgedWriteIds] : [];
      const backup = requireDefined(await takeBackup(site, site.machines[0]), "the cluster has a leader");
      await loseOthers(it);
      for (const pod of kind === "restore" ? statefulSet.pods : []) {
        await pod.drive.disk.mount().writeFile("/backup", backup);
        pod.flags.restore = "/backup";
      }
      site.ledgerOfWrites.acknowledgedWriteIds = kept;
      clients.expectsNewCluster = true;
      await restartWith(it, `${id}:${kind}`);
      await it.awaitDesiredSize();
      const revision = (await site.statusOf(site.machines[0]))?.vitals?.revision ?? 0;
      expect(revision > 1e9).toBe(kind === "restore");
      expect(statefulSet.pods[2]?.drive.volume.files().map(({ path }) => path)).toContain(
        `raftkv-replaced-${id}-1/server_2.json`,
      );
    }, false),
);

longTest("B9: members that wait with their files do not take each other for empty", () =>
  installed(async (it, id) => {
    const { site, statefulSet } = it;
    const late = requireDefined(statefulSet.pods[2], "there are three members");
    late.ignoresStartRequests = true;
    for (const pod of statefulSet.pods) pod.kill();
    await restartWith(it, `${id}:empty`);
    await awaitPatternInPodLogs(it, /m0: .*(has no effect)/);
    await awaitPatternInPodLogs(it, /m1: .*(has no effect)/);
    late.ignoresStartRequests = false;
    late.start();
    await site.sleep(5000);
    expect(statefulSet.logLines.filter((line) => line.includes("files aside"))).toEqual([]);
    await it.awaitDesiredSize();
    expect(await clusterOf(it)).toBe(id);
  }, false),
);

longTest.each([
  ["log", "force:m0", "force:m0"],
  ["log", "force:m0", "empty"],
  ["checkpoint", "restore", "empty"],
  ["checkpoint", "restore", "restore"],
] as const)("B9: a single member with a damaged %s advises %s, and obeys %s", (what, advice, kind) =>
  installed(
    async (it, id) => {
      const { site, statefulSet } = it;
      const [pod] = site.machines;
      const kept = kind === "restore" ? [...site.ledgerOfWrites.acknowledgedWriteIds] : [];
      const data = requireDefined(await takeBackup(site, pod), "the cluster has a leader");
      await damageLast(it, what);
      site.ledgerOfWrites.acknowledgedWriteIds = kept;
      // A loop of restarts would fail the story.
      await site.sleep(150_000);
      expect(await awaitPatternInPodLogs(it, ORDER)).toEndWith(advice);
      expect(statefulSet.logLines.join()).not.toContain("--force-new-cluster");
      const order = (statefulSet.platform.recoveryOrder = `${id}:${kind}`);
      if (kind === "restore") {
        await awaitPatternInPodLogs(it, /(has not arrived)/);
        await callMemberOnce(
          site.authenticator.privilegedDialer,
          pod.address,
          "Restore",
          { order, data, isComplete: true },
          2000,
        );
      }
      await it.awaitDesiredSize();
      expect(pod.drive.volume.root.names().includes(`raftkv-replaced-${id}-1`)).toBe(kind !== "force:m0");
    },
    true,
    1,
  ),
);

test("B9: an intact single member that starts with the order empty keeps its data", () =>
  installed(
    async (it, id) => {
      await it.statefulSet.scale(0);
      it.statefulSet.platform.recoveryOrder = `${id}:empty`;
      await it.statefulSet.scale(1);
      await it.awaitDesiredSize();
      expect(await clusterOf(it)).toBe(id);
    },
    true,
    1,
  ));

longTest.each(["log", "checkpoint"] as const)(
  "B9: the advice for a survivor with a damaged %s leads to a cluster",
  (what) =>
    installed(async (it, id) => {
      const { statefulSet } = it;
      await damageLast(it, what);
      expect(await awaitPatternInPodLogs(it, /m2: .*(stay as they are.*)/)).not.toContain(
        "--force-new-cluster",
      );
      statefulSet.platform.recoveryOrder = await awaitPatternInPodLogs(it, /recover=(\S+:force:m2)/);
      if (what === "checkpoint")
        statefulSet.platform.recoveryOrder = `${await awaitPatternInPodLogs(it, /m0: .*recover=(\S+):restore/)}:empty`;
      await it.awaitDesiredSize();
      expect(await clusterOf(it)).not.toBe(id);
    }),
);

longTest(
  "B9: members that miss a fresh start advise no second cluster, and join when they get its order",
  () =>
    installed(
      async (it, id) => {
        const { site, statefulSet, clients } = it;
        const late = statefulSet.pods.slice(3);
        for (const pod of late) pod.kill();
        for (const pod of statefulSet.pods.slice(0, 3)) {
          statefulSet.recoveryOrderByPod.set(pod, `${id}:empty`);
          statefulSet.replaceVolume(pod, new Volume());
        }
        await site.sleep(2500);
        site.ledgerOfWrites.acknowledgedWriteIds = [];
        clients.expectsNewCluster = true;
        await site.requireEventually("the founders serve", () => clients.put(site.machines[0]));
        for (const pod of late) pod.start();
        await site.sleep(30_000);
        expect(statefulSet.logLines.filter((line) => line.includes(":force:"))).toEqual([]);
        await awaitPatternInPodLogs(it, /m3: .*(m0, m1, m2 serve another cluster)/);
        await restartWith(it, `${id}:empty`);
        await it.awaitDesiredSize();
      },
      false,
      5,
    ),
);

longTest("B9: a member that the survivor has released from an order releases the other one", () =>
  installed(async (it, id) => {
    const { site, statefulSet, clients } = it;
    const [survivor, first, second] = statefulSet.pods as [SimMachine, SimMachine, SimMachine];
    for (const pod of statefulSet.pods) pod.kill();
    statefulSet.platform.recoveryOrder = `${id}:force:m0:m1+m2`;
    first.start();
    await awaitPatternInPodLogs(it, /m1: .*(names this member as lost)/);
    survivor.start();
    await site.requireEventually("two members serve", () => clients.put(first));
    survivor.kill();
    second.start();
    await site.requireEventually("the other two serve", () => clients.put(second));
    expect((await site.statusOf(second))?.clusterId).toBe(id);
  }, false),
);

/** The guards of orders, and orders without a platform. The simulator's resizing runs have the usual cases. */
import { expect, setDefaultTimeout, test } from "bun:test";
import { defined } from "../../../src/base/assert.ts";
import { orderText, parseOrder } from "../../../src/server/lifecycle/model/order.ts";
import { snapshotIndexOf } from "../../../src/engine/storage/server-files.ts";
import { callMemberOnce } from "../../../src/net/probe.ts";
import { takeBackup } from "../../../src/sim/lifecycle/disasters.ts";
import type { SimMachine } from "../../../src/sim/lifecycle/machine.ts";
import { Volume } from "../../../src/sim/lifecycle/volume.ts";
import { Installation } from "../../../src/sim/resizing/installation.ts";
import { awaitLoggedAdvice } from "../../../src/sim/resizing/losses.ts";
import { settingsOf } from "../../../src/sim/settings.ts";
import { atSite } from "../recording/simulated-site.ts";
import { longTest } from "../../long-test.ts";

/** Only a run that hangs takes this long. */
setDefaultTimeout(600_000);

const SETTINGS = { ...settingsOf(18), lifecycle: ["resized"] } as const;
const ORDER = /recover=([^\s"']+)/;

/** Runs a story about a cluster. A cluster that the story does not expect, or a lost write, fails it. */
function installed(
  story: (it: Installation, clusterId: string) => Promise<void>,
  hasPlatform = true,
  size = 3,
): Promise<void> {
  return atSite(
    1,
    async (site) => {
      const it = new Installation(site, { done: 0, unknown: 0, failed: 0 }, hasPlatform);
      await it.set.scale(size);
      await it.awaitDesiredSize();
      await story(it, await clusterOf(it));
    },
    SETTINGS,
    Math.max(3, size),
  );
}

async function clusterOf({ site }: Installation): Promise<string> {
  return defined(await site.statusOf(site.machines[0]), "the first member runs").clusterId;
}

/** Leaves only the last member its volume. */
async function loseOthers({ site, set }: Installation): Promise<void> {
  const kept = [...site.ledger.acknowledged];
  await site.sleep(1000);
  for (const pod of set.pods.slice(0, -1)) set.replaceVolume(pod, new Volume());
  await site.sleep(2500);
  site.ledger.acknowledged = kept;
}

async function restartWith({ set }: Installation, order: string): Promise<void> {
  set.platform.order = order;
  await Promise.all(set.pods.map((pod) => set.delete(pod)));
}

/** Restarts the last member with a log that has lost its end, which a force accepts, or with a checkpoint that nothing can read. */
async function damageLast({ site, set, clients }: Installation, what: "log" | "checkpoint"): Promise<void> {
  const pod = defined(set.pods.at(-1), "there is a member");
  await callMemberOnce(site.authenticator.asServer, pod.address, "TakeSnapshot", {}, 5000);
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
  for (const other of set.pods.slice(0, -1)) set.replaceVolume(other, new Volume());
  await site.sleep(2500);
  site.ledger.acknowledged = [];
  clients.expectsNewCluster = true;
  pod.start();
}

test("an order has one spelling", () => {
  for (const text of ["c@3:force:a", "c:force:a:b+d", "none:restore", "c@1:empty"])
    expect(orderText(defined(parseOrder(text), text))).toBe(text);
  for (const text of ["", "c", "c:force", "c@x:empty", ":empty", "c:empty:a", "true"])
    expect(parseOrder(text)).toBeNull();
});

longTest("B9: a force waits for silent members, unless it names them as lost", () =>
  installed(async (it, id) => {
    const { set, site, clients } = it;
    const lost = set.pods.slice(0, 2);
    for (const pod of lost) pod.isMasked = true;
    await loseOthers(it);
    set.platform.order = `${id}:force:m2`;
    expect(await awaitLoggedAdvice(it, /files of (.*?) are lost\./)).toBe("m0, m1");
    set.platform.order = await awaitLoggedAdvice(it, ORDER);
    expect(set.platform.order).toEndWith(":force:m2:m0+m1");
    await site.requireEventually("the record is swapped", () => set.platform.record?.clusterId !== id);
    clients.expectsNewCluster = true;
    for (const pod of lost) pod.isMasked = false;
    await set.scale(3);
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
      it.set.platform.order = order;
      expect(await awaitLoggedAdvice(it, new RegExp(`m2: .* ${order} has no effect: (.*)`))).toStartWith(why);
    }
    expect(it.set.platform.record?.clusterId).toBe(id);
  }),
);

longTest("B9: the learner of size 2 can be the survivor", () =>
  installed(
    async (it, id) => {
      await loseOthers(it);
      it.set.platform.order = await awaitLoggedAdvice(it, ORDER);
      it.clients.expectsNewCluster = true;
      await it.site.requireEventually(
        "the record is swapped",
        () => it.set.platform.record?.clusterId !== id,
      );
      await it.set.scale(3);
      await it.awaitDesiredSize();
      expect(await clusterOf(it)).not.toBe(id);
    },
    true,
    2,
  ),
);

longTest("B9: a new installation restores only an intact backup, from a member, and for its own order", () =>
  installed(async (it, id) => {
    const { site, set, clients } = it;
    const [first] = site.machines;
    const kept = [...site.ledger.acknowledged];
    const backup = defined(await takeBackup(site, first), "the cluster has a leader");
    for (const pod of set.pods) set.replaceVolume(pod, new Volume());
    set.platform.order = "none:restore";
    expect(await awaitLoggedAdvice(it, /source of none:restore instead, run "(.*?)"/)).toStartWith(
      "kubectl delete configmap m-cluster",
    );
    set.log = [];
    set.platform.record = null;
    set.platform.order = `${id}:restore`;
    set.platform.order = await awaitLoggedAdvice(it, /recover=(none:restore)/);
    await awaitLoggedAdvice(it, /(has not arrived)/);
    const send = (order: string, data: Buffer, dialer = site.authenticator.asServer): Promise<string> =>
      callMemberOnce(dialer, first.address, "Restore", { order, data, isComplete: true }, 2000).then(
        () => "",
        String,
      );
    expect(await send(`${id}:restore`, backup)).toContain("needs no backup");
    expect(await send("none:restore", backup, site.authenticator.dialer)).toContain("only a member");
    expect(await send("none:restore", backup.subarray(0, -1))).toBe("");
    await awaitLoggedAdvice(it, /(has failed)/);
    site.ledger.acknowledged = kept;
    clients.expectsNewCluster = true;
    await site.requireEventually(
      "the backup is accepted",
      async () => (await send("none:restore", backup)) === "",
    );
    await awaitLoggedAdvice(it, /(none:restore has been carried out)/);
    await it.awaitDesiredSize();
  }),
);

longTest("B9: without a platform, flags that have met a leader are void, and the advised ones act once", () =>
  installed(async (it, id) => {
    await restartWith(it, `${id}:force:m2`);
    await awaitLoggedAdvice(it, /m2: .*(is void)/);
    await loseOthers(it);
    const flags = await awaitLoggedAdvice(it, /m2: .*"--replace-cluster (.*?)"/);
    it.clients.expectsNewCluster = true;
    await restartWith(it, flags);
    await it.awaitDesiredSize();
    const forced = await clusterOf(it);
    expect(forced).not.toBe(id);
    await restartWith(it, it.set.platform.order);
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
      const { site, set, clients } = it;
      const kept = kind === "restore" ? [...site.ledger.acknowledged] : [];
      const backup = defined(await takeBackup(site, site.machines[0]), "the cluster has a leader");
      await loseOthers(it);
      for (const pod of kind === "restore" ? set.pods : []) {
        await pod.drive.disk.mount().writeFile("/backup", backup);
        pod.flags.restore = "/backup";
      }
      site.ledger.acknowledged = kept;
      clients.expectsNewCluster = true;
      await restartWith(it, `${id}:${kind}`);
      await it.awaitDesiredSize();
      const revision = (await site.statusOf(site.machines[0]))?.vitals?.revision ?? 0;
      expect(revision > 1e9).toBe(kind === "restore");
      expect(set.pods[2]?.drive.volume.files().map(({ path }) => path)).toContain(
        `raftkv-replaced-${id}-1/server_2.json`,
      );
    }, false),
);

longTest("B9: members that wait with their files do not take each other for empty", () =>
  installed(async (it, id) => {
    const { site, set } = it;
    const late = defined(set.pods[2], "there are three members");
    late.isMasked = true;
    for (const pod of set.pods) pod.kill();
    await restartWith(it, `${id}:empty`);
    await awaitLoggedAdvice(it, /m0: .*(has no effect)/);
    await awaitLoggedAdvice(it, /m1: .*(has no effect)/);
    late.isMasked = false;
    late.start();
    await site.sleep(5000);
    expect(set.log.filter((line) => line.includes("files aside"))).toEqual([]);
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
      const { site, set } = it;
      const [pod] = site.machines;
      const kept = kind === "restore" ? [...site.ledger.acknowledged] : [];
      const data = defined(await takeBackup(site, pod), "the cluster has a leader");
      await damageLast(it, what);
      site.ledger.acknowledged = kept;
      // A loop of restarts would fail the story.
      await site.sleep(150_000);
      expect(await awaitLoggedAdvice(it, ORDER)).toEndWith(advice);
      expect(set.log.join()).not.toContain("--force-new-cluster");
      const order = (set.platform.order = `${id}:${kind}`);
      if (kind === "restore") {
        await awaitLoggedAdvice(it, /(has not arrived)/);
        await callMemberOnce(
          site.authenticator.asServer,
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
      await it.set.scale(0);
      it.set.platform.order = `${id}:empty`;
      await it.set.scale(1);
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
      const { set } = it;
      await damageLast(it, what);
      expect(await awaitLoggedAdvice(it, /m2: .*(stay as they are.*)/)).not.toContain("--force-new-cluster");
      set.platform.order = await awaitLoggedAdvice(it, /recover=(\S+:force:m2)/);
      if (what === "checkpoint")
        set.platform.order = `${await awaitLoggedAdvice(it, /m0: .*recover=(\S+):restore/)}:empty`;
      await it.awaitDesiredSize();
      expect(await clusterOf(it)).not.toBe(id);
    }),
);

longTest(
  "B9: members that miss a fresh start advise no second cluster, and join when they get its order",
  () =>
    installed(
      async (it, id) => {
        const { site, set, clients } = it;
        const late = set.pods.slice(3);
        for (const pod of late) pod.kill();
        for (const pod of set.pods.slice(0, 3)) {
          set.orders.set(pod, `${id}:empty`);
          set.replaceVolume(pod, new Volume());
        }
        await site.sleep(2500);
        site.ledger.acknowledged = [];
        clients.expectsNewCluster = true;
        await site.requireEventually("the founders serve", () => clients.put(site.machines[0]));
        for (const pod of late) pod.start();
        await site.sleep(30_000);
        expect(set.log.filter((line) => line.includes(":force:"))).toEqual([]);
        await awaitLoggedAdvice(it, /m3: .*(m0, m1, m2 serve another cluster)/);
        await restartWith(it, `${id}:empty`);
        await it.awaitDesiredSize();
      },
      false,
      5,
    ),
);

longTest("B9: a member that the survivor has released from an order releases the other one", () =>
  installed(async (it, id) => {
    const { site, set, clients } = it;
    const [survivor, first, second] = set.pods as [SimMachine, SimMachine, SimMachine];
    for (const pod of set.pods) pod.kill();
    set.platform.order = `${id}:force:m0:m1+m2`;
    first.start();
    await awaitLoggedAdvice(it, /m1: .*(names this member as lost)/);
    survivor.start();
    await site.requireEventually("two members serve", () => clients.put(first));
    survivor.kill();
    second.start();
    await site.requireEventually("the other two serve", () => clients.put(second));
    expect((await site.statusOf(second))?.clusterId).toBe(id);
  }, false),
);

/** Members with --auto-join return after a late mount, a rollback or a move, and have all their data. */
import { cpSync, renameSync, rmSync } from "node:fs";
import { expect } from "bun:test";
import { requireDefined } from "../../../src/base/assert.ts";
import { Deployment } from "../../harness/deployment.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";
import {
  FOUNDERS,
  PAIR,
  allVote,
  create,
  expectOneCluster,
  launch,
  logged,
  loseDisks,
  membersAt,
  printedOrder,
} from "./auto-joined.ts";

const NEWER = { key: btoa("newer"), value: btoa("value") };
const HELD_OR_SERVING = /names this member as lost|"?serving"? /;

async function unmount(cluster: Deployment, ids: readonly number[]): Promise<void> {
  await cluster.kill(ids);
  for (const n of ids) renameSync(cluster.dataDirectory(n), `${cluster.dataDirectory(n)}.volume`);
}

async function takeSnapshots(cluster: Deployment, ids: readonly number[]): Promise<void> {
  await cluster.stop(ids);
  for (const n of ids)
    cpSync(cluster.dataDirectory(n), `${cluster.dataDirectory(n)}.volume`, { recursive: true });
  launch(cluster, ids);
}

/** Stops the members, and puts back what `unmount` or `takeSnapshots` has kept. */
async function mount(cluster: Deployment, ids: readonly number[]): Promise<void> {
  await cluster.kill(ids);
  for (const n of ids) {
    rmSync(cluster.dataDirectory(n), { recursive: true, force: true });
    renameSync(`${cluster.dataDirectory(n)}.volume`, cluster.dataDirectory(n));
  }
}

async function writeNewerKey(cluster: Deployment, ids: readonly [number, ...number[]]): Promise<void> {
  await waitFor("a newer write", () => cluster.call(ids[0], "kv/put", NEWER));
  await expectNewerKey(cluster, ids);
}

async function expectNewerKey(cluster: Deployment, ids: readonly number[]): Promise<void> {
  await expectOneCluster(cluster, ids);
  for (const n of ids) {
    const answer = await waitFor(`m${n} reads`, () => cluster.call(n, "kv/range", { key: NEWER.key }));
    expect(answer).toMatchObject({ kvs: [NEWER] });
  }
}

async function waitUntilCancelled(cluster: Deployment, n: number): Promise<void> {
  const hint = `${cluster.dataDirectory(n)}/server_${n}/peer-hint`;
  await waitFor(`m${n} has seen the survivor in a later term`, async () =>
    (await Bun.file(hint).text()).includes('"cancelledOrderTerms":{"'),
  );
}

async function expectHeld(cluster: Deployment, ids: readonly number[]): Promise<void> {
  for (const n of ids) expect(await logged(cluster, n, HELD_OR_SERVING)).toStartWith("names");
}

longTest.each([false, true])(
  "B9: volumes that an order has given up do not serve when they are mounted; m0 had missed a term: %p",
  async (missesTerm) => {
    await using cluster = await Deployment.create({ style: "etcd" });
    await create(cluster, FOUNDERS);
    if (missesTerm) {
      await cluster.kill(FOUNDERS);
      launch(cluster, [1, 2]);
      await writeNewerKey(cluster, [1, 2]);
    }
    await unmount(cluster, [1, 2]);
    launch(cluster, missesTerm ? FOUNDERS : [1, 2]);
    const order = await printedOrder(cluster, 0);
    await cluster.kill(FOUNDERS);
    launch(cluster, FOUNDERS, order);
    await allVote(cluster, FOUNDERS);
    await writeNewerKey(cluster, [0, 1, 2]);

    await cluster.kill([0]);
    await mount(cluster, [1, 2]);
    launch(cluster, [1, 2], order);
    await expectHeld(cluster, [1, 2]);
    launch(cluster, [0], order);
    // The new cluster has lost the files of m1 and m2, too.
    const again = await printedOrder(cluster, 0);
    await cluster.kill(FOUNDERS);
    launch(cluster, FOUNDERS, again);
    await expectNewerKey(cluster, FOUNDERS);
  },
);

longTest.each([false, true])(
  "B9: an order keeps the survivor's data if members from snapshots start first; they had served: %p",
  async (haveServed) => {
    await using cluster = await Deployment.create({ style: "etcd" });
    await create(cluster, FOUNDERS);
    await takeSnapshots(cluster, [1, 2]);
    await writeNewerKey(cluster, [0, 1, 2]);
    await mount(cluster, [1, 2]);
    if (haveServed) {
      await cluster.stop([0]);
      launch(cluster, [1, 2]);
      await expectOneCluster(cluster, [1, 2]);
      launch(cluster, [0]);
      await waitFor("m0 exits", () => !cluster.isRunning(0));
      expect(cluster.process(0).output()).toContain("another history");
      expect(cluster.process(0).output()).not.toContain("loses nothing");
      launch(cluster, [0]);
    }
    const order = await printedOrder(cluster, 0);
    await cluster.kill(FOUNDERS);
    launch(cluster, [1, 2], order);
    await expectHeld(cluster, [1, 2]);
    launch(cluster, [0], order);
    await expectNewerKey(cluster, FOUNDERS);
  },
);

longTest("B13: members that have moved to another subnet go on with all keys", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  await create(cluster, FOUNDERS);
  await cluster.kill([0]);
  await writeNewerKey(cluster, [1, 2]);
  await cluster.kill([1, 2]);
  launch(cluster, FOUNDERS, [], { subnet: 1 });
  await expectNewerKey(cluster, FOUNDERS);
  await waitFor("the member list has the new addresses", async () =>
    (await membersAt(cluster, 0)).every(({ peerURLs }) => peerURLs.join().includes("//127.0.1.")),
  );
  await waitFor(
    "check passes",
    async () => (await cluster.run("check", "--address", cluster.clientAddress(0))).code === 0,
  );
});

longTest(
  "B13: the order of a member that has moved first yields to the longer logs of the others",
  async () => {
    await using cluster = await Deployment.create({ style: "etcd" });
    await create(cluster, FOUNDERS);
    await cluster.kill([0]);
    await writeNewerKey(cluster, [1, 2]);
    await cluster.kill([1, 2]);
    launch(cluster, [0], [], { subnet: 1 });
    const order = await printedOrder(cluster, 0);
    await cluster.kill([0]);
    launch(cluster, [1, 2], order, { subnet: 1 });
    await expectHeld(cluster, [1, 2]);
    launch(cluster, [0], order, { subnet: 1 });
    await expectNewerKey(cluster, FOUNDERS);
  },
);

longTest.each(["restarted", "paused"])(
  "B9: an order that was written down, but not needed for %s members, does not stop a later restart",
  async (how) => {
    await using cluster = await Deployment.create({ style: "etcd" });
    await create(cluster, FOUNDERS);
    // A leader that is only paused may go on without an election.
    await waitFor("m1 leads", async () => {
      const targetID = (await membersAt(cluster, 1)).find(({ name }) => name === "m1")?.ID;
      await Promise.allSettled(
        FOUNDERS.map((n) => cluster.call(n, "maintenance/transfer-leadership", { targetID })),
      );
      return (await cluster.call(1, "maintenance/status", {})).leader === targetID;
    });
    if (how === "paused") for (const n of [1, 2]) cluster.pause(n);
    else await cluster.kill([1, 2]);
    const order = await printedOrder(cluster, 0);
    if (how === "paused") for (const n of [1, 2]) cluster.resume(n);
    else launch(cluster, [1, 2]);
    await writeNewerKey(cluster, [0, 1, 2]);
    await waitUntilCancelled(cluster, 1);
    await cluster.kill([0, 1]);
    launch(cluster, [1], order);
    await expectNewerKey(cluster, [1, 2]);
  },
);

longTest("P19: a founder that restores its backup again stops when it meets its cluster", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  const backup = `${cluster.directory}/backup`;
  await cluster.start(3);
  await cluster.call(3, "kv/put", PAIR);
  expect((await cluster.run("snapshot", "save", backup, "--address", cluster.clientAddress(3))).code).toBe(0);
  await cluster.kill([3]);
  const founder = `--initial-cluster=m0=http://127.0.0.10:${cluster.basePort}`;
  const restoring = [founder, `--restore=${backup}`];
  launch(cluster, [0], restoring);
  launch(cluster, [1, 2], [founder]);
  await allVote(cluster, FOUNDERS);
  await writeNewerKey(cluster, [0, 1, 2]);

  await cluster.kill([1, 2]);
  await unmount(cluster, [0]);
  launch(cluster, [0], restoring);
  await expectOneCluster(cluster, [0]);
  launch(cluster, [1, 2], [founder]);
  await expectNewerKey(cluster, [1, 2]);
  await logged(cluster, 0, /this member waits: .*mount the right volume/);
  expect(cluster.process(0).output()).not.toContain("--replace-cluster");
  await expect(cluster.call(0, "kv/put", PAIR, 3000)).rejects.toThrow();
  await mount(cluster, [0]);
  launch(cluster, [0], restoring);
  await expectNewerKey(cluster, FOUNDERS);
});

longTest(
  "B9: a member that gets its volume after an empty cluster has begun is told how to keep its data",
  async () => {
    await using cluster = await Deployment.create({ style: "etcd" });
    await create(cluster, FOUNDERS);
    await writeNewerKey(cluster, [0, 1, 2]);
    await unmount(cluster, FOUNDERS);
    await create(cluster, FOUNDERS);
    await mount(cluster, [0]);
    launch(cluster, [0]);
    expect(await logged(cluster, 0, /this member waits: .*/)).toMatch(
      /To keep these files, .*stop .*mount their volumes/,
    );
    await mount(cluster, [1, 2]);
    launch(cluster, [1, 2]);
    await expectNewerKey(cluster, FOUNDERS);
  },
);

longTest("B9: members do not cancel the order of a survivor that has come from a snapshot", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  await create(cluster, FOUNDERS);
  await takeSnapshots(cluster, [0]);
  await cluster.kill(FOUNDERS);
  launch(cluster, FOUNDERS);
  await writeNewerKey(cluster, [0, 1, 2]);
  await cluster.stop([1, 2]);
  await mount(cluster, [0]);
  launch(cluster, [0]);
  const order = await printedOrder(cluster, 0);
  await cluster.kill([0]);
  launch(cluster, [1, 2], order);
  await expectHeld(cluster, [1, 2]);
});

longTest("B9: a survivor from a snapshot does not print a cancelled order again", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  await create(cluster, FOUNDERS);
  await cluster.kill([1, 2]);
  await takeSnapshots(cluster, [0]);
  const cancelled = await printedOrder(cluster, 0);
  launch(cluster, [1, 2]);
  await writeNewerKey(cluster, [0, 1, 2]);
  for (const n of [1, 2]) await waitUntilCancelled(cluster, n);
  await cluster.kill(FOUNDERS);
  // The members also refuse the order for good.
  launch(cluster, [1, 2], cancelled);
  await expectNewerKey(cluster, [1, 2]);
  await cluster.kill([1, 2]);

  await mount(cluster, [0]);
  launch(cluster, [0]);
  const order = await printedOrder(cluster, 0);
  await cluster.kill([0]);
  launch(cluster, [1, 2], order);
  await expectHeld(cluster, [1, 2]);
  expect(order).not.toEqual(cancelled);
  launch(cluster, [0], order);
  await expectNewerKey(cluster, FOUNDERS);
});

longTest("B13: a member that has lost its disk in a move rejoins at its new address", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  await create(cluster, FOUNDERS);
  await cluster.kill([0, 1]);
  await loseDisks(cluster, [2]);
  launch(cluster, FOUNDERS, [], { subnet: 1 });
  await expectOneCluster(cluster, FOUNDERS);
  expect(await membersAt(cluster, 2)).toHaveLength(3);
});

longTest("B13: neither a clone nor a member that has yet to move changes the member list", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  await create(cluster, FOUNDERS);
  const urls = async () => (await membersAt(cluster, 0)).flatMap(({ peerURLs }) => peerURLs).toSorted();
  const before = await urls();
  await cluster.stop([2]);
  cpSync(cluster.dataDirectory(2), cluster.dataDirectory(3), { recursive: true });
  launch(cluster, [3]);
  await logged(cluster, 3, /the cluster lists another peer URL/);
  expect(await urls()).toEqual(before);
  await cluster.kill([3]);
  launch(cluster, [2]);
  await expectOneCluster(cluster, FOUNDERS);

  const next = `http://127.0.1.11:${cluster.basePort}`;
  const { ID } = requireDefined(
    (await membersAt(cluster, 0)).find(({ name }) => name === "m1"),
    "m1 is listed",
  );
  await waitFor("the update", () => cluster.call(0, "cluster/member/update", { ID, peerURLs: [next] }));
  await logged(cluster, 1, /the cluster lists another peer URL/);
  expect(await urls()).toContain(next);
});

/** An operator runs what RaftKV prints, and gets one cluster with its data. */
import { $ } from "bun";
import { expect } from "bun:test";
import { Deployment } from "../../harness/deployment.ts";
import type { LaunchOptions } from "../../harness/layout.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";
import {
  FOUNDERS,
  PAIR,
  create,
  expectOneCluster,
  launch,
  logged,
  loseDisks,
  membersAt,
  printedOrder,
} from "./auto-joined.ts";

longTest("B9: founders that have lost their disks wait for the survivor that the order names", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  await create(cluster, [...FOUNDERS, 3, 4]);
  await loseDisks(cluster, FOUNDERS);
  const order = await printedOrder(cluster, 3);
  await cluster.kill([3, 4]);
  launch(cluster, FOUNDERS, order);
  await logged(cluster, 0, /this member waits|ready to serve/);
  launch(cluster, [3, 4], order);
  await expectOneCluster(cluster, [...FOUNDERS, 3, 4]);
});

longTest("B9: members that are named as lost do not serve while the survivor restarts", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  await create(cluster, FOUNDERS);
  await cluster.kill([0, 1]);
  const order = await printedOrder(cluster, 2);
  await cluster.kill([2]);
  launch(cluster, [2], order);
  await expectOneCluster(cluster, [2]);
  await cluster.kill([2]);

  launch(cluster, [0, 1], order);
  for (const n of [0, 1]) await logged(cluster, n, /names this member as lost|ready to serve/);
  await expect(cluster.call(0, "kv/put", PAIR, 3000)).rejects.toThrow();
  launch(cluster, [2], order);
  await expectOneCluster(cluster, FOUNDERS);
});

longTest("B9: a member that is cut off from a majority first advises to wait", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  await create(cluster, FOUNDERS);
  // To m2, this looks like a partition.
  for (const n of [0, 1]) cluster.pause(n);
  const advice = await logged(cluster, 2, /has no leader\. .*m0\W+m1.*\n/);
  expect(advice).not.toContain("--replace-cluster");
  expect(advice).toMatch(/check them first/i);
  for (const n of [0, 1]) cluster.resume(n);
  await expectOneCluster(cluster, FOUNDERS);
});

longTest("P19: a member rejoins after all of the first five machines have been replaced", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  await create(cluster, [...FOUNDERS, 5, 6, 7]);
  for (const n of FOUNDERS) {
    await cluster.stop([n]);
    await waitFor(`m${n} is removed`, async () => {
      const member = (await membersAt(cluster, 5)).find(({ name }) => name === `m${n}`);
      return member === undefined || cluster.call(5, "cluster/member/remove", { ID: member.ID });
    });
  }
  await loseDisks(cluster, [7]);
  launch(cluster, [7]);
  await expectOneCluster(cluster, [5, 6, 7]);
});

longTest("B9: the first printed flag is the whole order", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  await create(cluster, FOUNDERS);
  await loseDisks(cluster, [0, 1]);
  launch(cluster, [0, 1]);
  const order = await printedOrder(cluster, 2);
  await cluster.kill(FOUNDERS);
  launch(cluster, FOUNDERS, order.slice(0, 2));
  await expectOneCluster(cluster, FOUNDERS);
});

longTest("B6: of two machines, the survivor is forced a second time as `check` advises", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  const peers = [0, 1];
  const fencePeerAndFollowAdvice = async (): Promise<LaunchOptions> => {
    await expectOneCluster(cluster, peers);
    await loseDisks(cluster, [1]);
    const { input: advice, 0: flags } = await waitFor("check advises a force", async () => {
      const { stdout, stderr } = await cluster.run("check", "--address", cluster.address(0));
      return /--force-new-cluster[^"]*/.exec(stdout + stderr);
    });
    await cluster.kill([0]);
    const removal = /"(rm [^"]+)"/.exec(advice)?.[1];
    // The operator's shell is not in the working directory of the member.
    if (removal !== undefined) await $`sh -c ${removal}`.cwd(cluster.dataDirectory(0));
    const forced = { peers, flags: flags.split(" ") };
    cluster.launch(0, forced);
    expect(await logged(cluster, 0, /forced a new cluster|--force-new-cluster is ignored/)).toStartWith(
      "forced",
    );
    await expectOneCluster(cluster, [0]);
    return forced;
  };
  await cluster.bootstrap(peers);
  await waitFor("a write", () => cluster.call(0, "kv/put", PAIR));
  const forced = await fencePeerAndFollowAdvice();

  await cluster.call(0, "cluster/member/add", { peerURLs: [cluster.peerUrl(1)] });
  await cluster.start(1, { peers, flags: ["--initial-cluster-state=existing"] });
  await waitFor("m1 votes", async () => (await cluster.status(0)).members.every(({ voter }) => voter));
  // A forgotten flag leaves the peer in the cluster.
  await cluster.stop([0]);
  await cluster.start(0, forced);
  await fencePeerAndFollowAdvice();
});

longTest("B9: an order to restore names a way past a founder that was replaced", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  const [backup, present] = [`${cluster.directory}/backup`, [0, 2, 3]];
  await create(cluster, [...FOUNDERS, 3]);
  await cluster.stop([1]);
  await waitFor("m1 is removed", async () => {
    const member = (await membersAt(cluster, 0)).find(({ name }) => name === "m1");
    return member === undefined || cluster.call(0, "cluster/member/remove", { ID: member.ID });
  });
  await cluster.run("snapshot", "save", backup, "--address", cluster.clientAddress(0));
  const clusterId = await logged(cluster, 0, /(?<=clusterId\W+)\w[\w-]+/);
  await loseDisks(cluster, present);

  const order = [`--replace-cluster=${clusterId}:restore`, `--restore=${backup}`];
  launch(cluster, present, order);
  for (const n of present) await logged(cluster, n, /If m1 no longer .* --initial-cluster that lists only/);
  await cluster.kill(present);
  const listed = present.map((n) => `m${n}=http://127.0.0.1${n}:${cluster.basePort}`);
  launch(cluster, present, [...order, `--initial-cluster=${listed.join()}`]);
  await expectOneCluster(cluster, present);
});

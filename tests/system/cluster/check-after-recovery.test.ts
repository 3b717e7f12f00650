/** `raftkv check` reports a recovery that has not ended as the operator expects. */
import { rm } from "node:fs/promises";
import { $ } from "bun";
import { expect } from "bun:test";
import type { Problem } from "../../../src/health/problems.ts";
import { Deployment } from "../../harness/deployment.ts";
import { realEtcdutl } from "../../harness/programs.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";
import { needsProgram } from "../../needs.ts";

const ALL = [0, 1, 2];
const PAIR = { key: btoa("key"), value: btoa("value") };

/** Waits until `check` reports exactly these kinds of problems, and resolves to their texts. */
function untilCheckReports(cluster: Deployment, kinds: readonly string[]): Promise<readonly string[]> {
  return waitFor(`check reports [${kinds.join()}]`, async () => {
    const { stdout } = await cluster.run("check", "--json", "--address", cluster.clientAddress(0));
    const problems = (JSON.parse(stdout).problems as Problem[]).filter(({ kind }) => kind !== "diskSlow");
    expect<readonly string[]>(problems.map(({ kind }) => kind)).toEqual(kinds);
    return problems.map(({ text }) => text);
  });
}

longTest("M9: after a force, check asks for the third member until it has joined", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  await cluster.bootstrap(ALL, { flags: ["--auto-join"] });
  await cluster.call(0, "kv/put", PAIR);
  await cluster.kill([1, 2]);
  for (const n of [1, 2]) await rm(cluster.dataDirectory(n), { recursive: true });
  const { clusterId, term } = await cluster.status(0);
  await cluster.kill([0]);
  const ordered = {
    peers: ALL,
    flags: ["--auto-join", `--replace-cluster=${clusterId}@${term}:force:m0:m1+m2`],
  };
  await cluster.start(0, ordered);
  await cluster.start(1, ordered);
  expect(await untilCheckReports(cluster, ["needsThirdMember"])).toEqual([
    expect.stringContaining("Start a third member"),
  ]);

  await cluster.start(2, ordered);
  await untilCheckReports(cluster, []);
});

/** Converts the files of etcd at all members, such that m0 and m1 serve before m2 has converted its files. */
async function convertWithLateMember(cluster: Deployment): Promise<void> {
  const hasHeardFromM2 = (n: number): Promise<boolean> =>
    waitFor(`m${n} waits for another member than m2`, () => {
      const lines = cluster.process(n).output().split("\n");
      return lines.some((line) => line.includes("until all voters") && !line.includes(cluster.address(2)));
    });
  for (const n of [2, 0]) cluster.launch(n, { peers: ALL });
  await hasHeardFromM2(0);
  // After its restart, m2 waits for the paused m0, and meanwhile answers m1.
  cluster.pause(0);
  await cluster.kill([2]);
  for (const n of [2, 1]) cluster.launch(n, { peers: ALL });
  await hasHeardFromM2(1);
  await cluster.kill([2]);
  cluster.resume(0);
  await waitFor("a write", () => cluster.call(0, "kv/put", PAIR));
  const late = await cluster.start(2, { peers: ALL });
  expect(late.output()).toContain("converted the files of etcd");
}

needsProgram("go").longTest(
  "check reports a restore with etcdutl that the other members undo, but not a late first conversion",
  async () => {
    const etcdutl = await realEtcdutl();
    await using cluster = await Deployment.create({ style: "etcd" });
    const restore = async (n: number): Promise<void> => {
      await rm(cluster.dataDirectory(n), { recursive: true, force: true });
      await $`${etcdutl} snapshot restore ${cluster.directory}/backup --name m${n} --data-dir ${cluster.dataDirectory(n)} --initial-cluster ${cluster.peers(ALL)} --initial-advertise-peer-urls ${cluster.peerUrl(n)}`.quiet();
    };
    await cluster.start(0, { peers: [0] });
    await Bun.write(`${cluster.directory}/backup`, await cluster.snapshotForEtcd(0));
    await cluster.stop([0]);
    for (const n of ALL) await restore(n);
    await convertWithLateMember(cluster);
    await untilCheckReports(cluster, []);

    for (const n of ALL) {
      await cluster.stop([n]);
      await restore(n);
      await cluster.start(n, { peers: ALL });
      const [text] = await untilCheckReports(cluster, Array(n + 1).fill("restoreUndone"));
      expect(text).toContain("nothing was restored");
    }
    expect(await cluster.call(0, "kv/range", { key: PAIR.key })).toMatchObject({ kvs: [PAIR] });

    await cluster.stop(ALL);
    await cluster.bootstrap(ALL);
    await untilCheckReports(cluster, []);
  },
  300_000,
);

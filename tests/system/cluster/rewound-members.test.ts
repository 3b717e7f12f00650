/** Which starts let the revision jump, and where the history is afterwards. */
import { $ } from "bun";
import { expect } from "bun:test";
import { Deployment } from "../../harness/deployment.ts";
import { earlierRelease, EXECUTABLE, realEtcdutl } from "../../harness/programs.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";
import { needsProgram } from "../../needs.ts";

const key = btoa("k");
const JUMPED = 10 ** 13;

async function put(cluster: Deployment, value: string): Promise<number> {
  const { header } = await waitFor("a put", () => cluster.call(0, "kv/put", { key, value: btoa(value) }));
  return Number(header.revision);
}

function historyDirectories(cluster: Deployment, n: number): string[] {
  const marks = new Bun.Glob("server_*/set-aside-*/server_*/history").scanSync(cluster.dataDirectory(n));
  return Array.from(marks, (mark) => `${cluster.dataDirectory(n)}/${mark.split("/", 2).join("/")}`);
}

/** Follows the manual to read the history that member 0 has kept. */
async function readKeptValue(cluster: Deployment, revision: number): Promise<string> {
  const [directory = "none"] = historyDirectories(cluster, 0);
  const saved = await cluster.run("snapshot", "save", "--data-dir", directory, "history.backup");
  expect(saved.code, saved.stderr).toBe(0);
  await cluster.start(4, { peers: [4], flags: ["--restore=history.backup", "--bump-revision=0"] });
  const { kvs = [] } = await cluster.call(4, "kv/range", { key, revision });
  return atob(kvs[0]?.value ?? "");
}

const MOVE = 'cp -r "$1" "$1.copy"; rm -r "$1"; mv "$1.copy" "$1"';
const TOUCH = 'chmod -R u+rw "$1"';

for (const [what, members, changed, script, flags, jumps] of [
  ["the only member starts from a copy", [0], [0], MOVE, [], true],
  ["all members start from copies", [0, 1, 2], [0, 1, 2], MOVE, [], true],
  ["a majority starts from copies", [0, 1, 2], [0, 1], MOVE, [], true],
  ["one of three starts from a copy, together with the others", [0, 1, 2], [0], MOVE, [], false],
  ["one of two starts from a copy", [0, 1], [0], MOVE, [], false],
  ["the files were only touched", [0], [0], TOUCH, [], false],
  ["a copy starts with --bump-revision 0", [0], [0], MOVE, ["--bump-revision=0"], false],
] as const) {
  longTest(`B2: the revision ${jumps ? "jumps once" : "stays"} if ${what}`, async () => {
    await using cluster = await Deployment.create({ style: "etcd" });
    await cluster.bootstrap(members);
    const [old, last] = [await put(cluster, "old"), await put(cluster, "new")];
    for (const n of members) await cluster.call(n, "kv/range", { key });
    await cluster.stop(members);
    for (const n of changed) await $`sh -ec ${script} sh ${cluster.dataDirectory(n)}`;
    await cluster.bootstrap(members, { flags });
    const next = await put(cluster, "next");
    if (jumps) expect(next).toBeGreaterThan(JUMPED);
    else expect(next).toBe(last + 1);

    const marks = () => [...new Bun.Glob("*/server_*/rewound").scanSync(cluster.directory)];
    await waitFor("all members have caught up", () => marks().length === 0);
    await waitFor(
      "only a jump keeps old files",
      () => historyDirectories(cluster, 0).length === Number(jumps),
    );
    await cluster.stop(members);
    await cluster.bootstrap(members);
    expect(await put(cluster, "after a restart")).toBe(next + 1);
    if (jumps) expect(await readKeptValue(cluster, old)).toBe("old");
    else
      expect((await cluster.call(0, "kv/range", { key, revision: old })).kvs?.[0]?.value).toBe(btoa("old"));
  });
}

longTest(
  "B2: check reports a jump that waits for the cluster version, until the upgrade is finished",
  async () => {
    const [all, peers] = [[0, 1, 2], { peers: [0, 1, 2], program: EXECUTABLE }];
    await using cluster = await Deployment.create({ style: "etcd" });
    await cluster.bootstrap(all, { program: earlierRelease("9f757db6") });
    await put(cluster, "old");
    await waitFor("cluster version 5", async () => (await cluster.status(1)).clusterVersion === 5);
    await cluster.stop(all);
    for (const n of all) await $`sh -ec ${MOVE} sh ${cluster.dataDirectory(n)}`;
    await Promise.all([0, 1].map((n) => cluster.start(n, peers)));
    const isReported = async () =>
      (await cluster.run("check", "--address", cluster.clientAddress(0))).stdout.includes(
        "revisions of lost writes",
      );
    await waitFor("the report", isReported);
    await cluster.start(2, peers);
    await waitFor("the upgrade is finished", () => cluster.call(0, "raftkv/FinishUpgrade"));
    await waitFor("the jump", async () => (await put(cluster, "new")) > JUMPED);
    expect(await isReported()).toBe(false);
  },
);

longTest("B2: a force keeps the survivor's history, which check does not take for lost writes", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  await cluster.start(0, { flags: ["--snapshot-count=5"] });
  const old = await put(cluster, "old");
  await cluster.checkpoint(0);
  await put(cluster, "new");
  await cluster.stop([0]);
  await cluster.start(0, { flags: ["--force-new-cluster"] });
  expect(await put(cluster, "next")).toBeGreaterThan(JUMPED);
  await cluster.stop([0]);
  await cluster.start(0);
  expect((await cluster.run("check", "--address", cluster.clientAddress(0))).stdout).not.toContain(
    "set-aside",
  );
  expect(await readKeptValue(cluster, old)).toBe("old");
});

for (const [what, members, restoreFlags, flags, lowest, highest] of [
  ["jumps", [0], [], [], JUMPED, Infinity],
  ["of three members jumps", [0, 1, 2], [], [], JUMPED, Infinity],
  ["keeps a bump of etcdutl", [0], ["--bump-revision=1000", "--mark-compacted"], [], 1003, 1003],
  ["keeps its revisions with --bump-revision 0", [0], [], ["--bump-revision=0"], 3, 3],
] as const) {
  needsProgram("go").longTest(`B2: a restore with etcdutl ${what}`, async () => {
    const etcdutl = await realEtcdutl();
    await using cluster = await Deployment.create({ style: "etcd" });
    await cluster.start(0, { peers: [0] });
    await put(cluster, "saved");
    await Bun.write(`${cluster.directory}/backup`, await cluster.snapshotForEtcd(0));
    await cluster.stop([0]);
    for (const n of members) {
      const place = ["--name", `m${n}`, "--data-dir", cluster.dataDirectory(n)];
      const peers = [
        "--initial-cluster",
        cluster.peers(members),
        "--initial-advertise-peer-urls",
        cluster.peerUrl(n),
      ];
      await $`rm -rf ${cluster.dataDirectory(n)}`;
      await $`${etcdutl} snapshot restore ${cluster.directory}/backup ${place} ${peers} ${restoreFlags}`.quiet();
    }
    await cluster.bootstrap(members, { flags });
    expect(await put(cluster, "first")).toBeWithin(lowest, highest + 1);
  });
}

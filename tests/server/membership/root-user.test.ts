/** A cluster that begins with a password for root needs a login, wherever its keys come from (B11). */
import { expect } from "bun:test";
import { readdirSync, rmSync } from "node:fs";
import { join } from "node:path";
import { $ } from "bun";
import { Deployment } from "../../harness/deployment.ts";
import type { LaunchOptions } from "../../harness/layout.ts";
import { EXECUTABLE, realEtcd, realEtcdctl, realEtcdutl } from "../../harness/programs.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";
import { needsProgram } from "../../needs.ts";

const KEY = { key: btoa("k") };
const NEEDS_LOGIN = "user name is empty";
const PASSWORD = ["env", "ETCD_ROOT_PASSWORD=given"];

/** Leaves a stopped member with one key, and a snapshot of it in the file "backup". */
async function createBackup(
  cluster: Deployment,
  prepare: () => Promise<unknown> = async () => {},
): Promise<void> {
  await cluster.start(0);
  await cluster.call(0, "kv/put", { ...KEY, value: btoa("v") });
  await prepare();
  const login = ["--secret=m0.etcd/secret", "--address", cluster.clientAddress(0)];
  expect((await cluster.run("snapshot", "save", "backup", ...login)).code).toBe(0);
  await cluster.stop([0]);
}

function loseDisk(cluster: Deployment): void {
  rmSync(cluster.dataDirectory(0), { recursive: true });
}

/** Starts members, and reads at both ports of each from then on, until the reads succeed or need a login. */
async function expectLoginFromTheStart(
  cluster: Deployment,
  launch: LaunchOptions,
  password = "given",
): Promise<void> {
  const { peers = [0] } = launch;
  for (const n of peers) cluster.launch(n, { prefix: PASSWORD, ...launch });
  const addresses = peers.flatMap((n) => [cluster.clientAddress(n), cluster.address(n)]);
  const request = { method: "POST", body: JSON.stringify({ ...KEY, serializable: true }) };
  const firstAnswerAt = (address: string) =>
    waitFor(`${address} answers`, async () => {
      const text = await (await fetch(`http://${address}/v3/kv/range`, request)).text();
      return /"header"|user name is empty/.exec(text)?.[0];
    });
  expect(await Promise.all(addresses.map(firstAnswerAt))).toEqual(addresses.map(() => NEEDS_LOGIN));
  const login = [`--user=root:${password}`, "--address", cluster.clientAddress(0)];
  expect((await cluster.run("get", "k", ...login)).stdout.trim()).toBe("v");
}

longTest("B11: three members that restore a backup without users need a login", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  await createBackup(cluster);
  loseDisk(cluster);
  await expectLoginFromTheStart(cluster, { peers: [0, 1, 2], flags: ["--restore=backup"] });
});

longTest.each([
  ["disabled", "given"],
  ["enabled", "old"],
])("B11: if a backup has a root and authentication %s, the %s password counts", async (state, password) => {
  await using cluster = await Deployment.create({ style: "etcd" });
  await createBackup(cluster, async () => {
    await cluster.call(0, "auth/user/add", { name: "root", password: "old" });
    if (state === "disabled") return;
    await cluster.call(0, "auth/user/grant", { user: "root", role: "root" });
    await cluster.call(0, "auth/enable");
  });
  loseDisk(cluster);
  await expectLoginFromTheStart(cluster, { flags: ["--restore=backup"] }, password);
});

longTest(
  "B11: a new cluster whose password cannot be read serves nobody, and needs a login later",
  async () => {
    await using cluster = await Deployment.create({ style: "etcd" });
    await createBackup(cluster);
    const member = cluster.launch(0, { flags: ["--force-new-cluster", "--root-password-file=missing"] });
    await waitFor("the member says why", () => member.output().includes("clients are refused until"));
    await expect(cluster.call(0, "kv/range", KEY)).rejects.toThrow("no leader");
    await cluster.stop([0]);
    await expectLoginFromTheStart(cluster, {});
  },
);

longTest("B11: a cluster that restores an archive needs a login", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  await createBackup(cluster, async () => {
    cluster.spawn("agent", [EXECUTABLE, "backup", "run", "archive", "--address", cluster.clientAddress(0)]);
    const names = () =>
      readdirSync(join(cluster.directory, "archive"), { recursive: true, encoding: "utf8" });
    await waitFor("the archive has a base", () => names().some((name) => /\/base\/.*\.v\d$/.test(name)));
    await cluster.process("agent").stop("SIGKILL");
  });
  loseDisk(cluster);
  await expectLoginFromTheStart(cluster, { flags: ["--restore=archive"] });
});

longTest(
  "B11: a password locks nobody out of a running cluster, and check reports it, until a force",
  async () => {
    await using cluster = await Deployment.create({ style: "etcd" });
    const check = async (...login: string[]) =>
      (await cluster.run("check", ...login, "--address", cluster.clientAddress(0))).stdout;
    await createBackup(cluster);
    await cluster.start(0, { prefix: PASSWORD });
    await cluster.call(0, "kv/put", { key: btoa("other") });
    await waitFor("check warns", async () => (await check()).includes("password for root that is unused"));
    await cluster.stop([0]);
    await expectLoginFromTheStart(cluster, { flags: ["--force-new-cluster"] });
    expect(await check("--user=root:given")).not.toContain("unused");
  },
);

needsProgram("go").longTest(
  "B11: converted files of etcd stay open, and those that etcdutl has restored do not",
  async () => {
    await using cluster = await Deployment.create({ style: "etcd" });
    await cluster.start(0, { program: await realEtcd() });
    await cluster.call(0, "kv/put", { ...KEY, value: btoa("v") });
    const save = ["--endpoints", cluster.clientUrl(0), "snapshot", "save", "backup"];
    await $`${await realEtcdctl()} ${save}`.cwd(cluster.directory).quiet();
    await cluster.stop([0]);
    await cluster.start(0, { prefix: PASSWORD });
    expect((await cluster.call(0, "kv/range", KEY)).kvs).toHaveLength(1);
    await cluster.stop([0]);
    loseDisk(cluster);
    const member = [
      "--name=m0",
      `--initial-cluster=${cluster.peers([0])}`,
      `--initial-advertise-peer-urls=${cluster.peerUrl(0)}`,
    ];
    await $`${await realEtcdutl()} snapshot restore backup ${member}`.cwd(cluster.directory).quiet();
    await expectLoginFromTheStart(cluster, {});
  },
);

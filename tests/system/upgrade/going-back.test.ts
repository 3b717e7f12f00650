/** The week in which an upgrade from 0.8 can be taken back. */
import { expect } from "bun:test";
import { cp, rename, rm } from "node:fs/promises";
import { join } from "node:path";
import { DAY_MS } from "../../../src/base/time.ts";
import { connect } from "../../../src/client/sdk/index.ts";
import { decodeStateFile, encodeStateFile } from "../../../src/engine/storage/state-file.ts";
import { Deployment } from "../../harness/deployment.ts";
import { earlierRelease, EXECUTABLE } from "../../harness/programs.ts";
import { PATIENT } from "../../harness/settings.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";
import { Load } from "../load/load.ts";

const ALL = [0, 1, 2];
const old = () => earlierRelease("9f757db6");

async function clusterOf08(members = ALL) {
  const cluster = await Deployment.create({ settings: PATIENT });
  await cluster.bootstrap(members, { program: old() });
  await put(cluster, 0, "before");
  return cluster;
}

const put = (cluster: Deployment, n: number, key: string) =>
  waitFor("a write", () => cluster.call(n, "kv/put", { key: btoa(key) }));
const has = async (cluster: Deployment, n: number, key: string) =>
  (await waitFor("a read", () => cluster.call(n, "kv/range", { key: btoa(key) }))).kvs !== undefined;
const at = (cluster: Deployment, n: number, ...args: string[]) =>
  cluster.run(...args, "--address", cluster.address(n));

async function restart(cluster: Deployment, members: number[], program: string, flags: string[] = []) {
  await cluster.stop(members);
  await Promise.all(members.map((n) => cluster.start(n, { program, flags })));
  for (const n of members) await has(cluster, n, "before");
}

/** Resolves to the end of the wait that `raftkv status` shows. */
function endOfWait(cluster: Deployment) {
  return waitFor("every member shows its wait", async () => {
    const { members, upgradeWaitEndsAt } = JSON.parse((await at(cluster, 0, "status", "--json")).stdout);
    return (
      members.every(({ reachable }: { reachable: boolean }) => reachable) && Date.parse(upgradeWaitEndsAt)
    );
  });
}

/** Stops the members, and changes their files as if they had been upgraded eight days earlier. */
async function letAWeekPass(cluster: Deployment, members: number[]) {
  await cluster.stop(members);
  for (const name of members.flatMap((n) => [`server_${n}.json`, `server_${n}/state-copy.json`])) {
    const path = join(cluster.stateDirectory, name);
    const state = decodeStateFile(path, await Bun.file(path).bytes());
    const upgrade = { toVersion: 6, sinceMs: (state.upgrade?.sinceMs ?? NaN) - 8 * DAY_MS };
    await Bun.write(path, encodeStateFile({ ...state, upgrade }));
  }
}

longTest("V6: a cluster goes from 0.8 to this release and back, and no write fails or is lost", async () => {
  await using cluster = await clusterOf08();
  await using client = await connect({ endpoints: ALL.map((n) => cluster.address(n)), timeoutMs: 120_000 });
  const [written, errors] = [[] as string[], [] as unknown[]];
  const load = new Load();
  await using _ = { [Symbol.asyncDispose]: () => load.stop() };
  let count = 0;
  for (let writer = 0; writer < 4; writer++)
    load.repeat(2, async () => {
      const key = `load/${count++}`;
      await client.put(key, "v".repeat(500)).then(
        () => written.push(key),
        (error) => errors.push(error),
      );
    });
  const roll = async (program: string) => {
    for (const n of ALL) {
      await restart(cluster, [n], program);
      const goal = written.length + 100;
      await waitFor("more writes", () => written.length > goal);
      await cluster.checkpoint(n);
    }
  };

  const beganMs = Date.now();
  await roll(EXECUTABLE);
  expect(await endOfWait(cluster)).toBeWithin(beganMs + 7 * DAY_MS, Date.now() + 7 * DAY_MS);
  expect((await at(cluster, 1, "status")).stdout).toMatch(/can go back .* until 20.*raftkv upgrade finish/);
  await waitFor("check passes", async () => (await at(cluster, 1, "check")).code === 0);
  await roll(old());
  await load.stop();

  expect(errors).toEqual([]);
  const stored = new Set<string>();
  for await (const { key } of client.list({ prefix: "load/" })) stored.add(key);
  expect(stored).toEqual(new Set(written));
});

longTest(
  "V6: the wait outlasts a restart of all members, and ends a week after the last upgrade",
  async () => {
    await using cluster = await clusterOf08();
    await restart(cluster, ALL, EXECUTABLE);
    const first = await endOfWait(cluster);
    const { upgradeWaitEndsAtMs } = await cluster.status(2);
    await restart(cluster, ALL, EXECUTABLE);
    expect([await endOfWait(cluster), (await cluster.status(2)).upgradeWaitEndsAtMs]).toEqual([
      first,
      upgradeWaitEndsAtMs,
    ]);

    // One member has been back on 0.8, where it sees no election.
    await letAWeekPass(cluster, ALL);
    await cluster.start(2, { program: old() });
    const wentBackMs = Date.now();
    await restart(cluster, ALL, EXECUTABLE);
    expect((await cluster.status(2)).upgradeWaitEndsAtMs).toBeGreaterThanOrEqual(wentBackMs + 7 * DAY_MS);
    expect((await cluster.status(2)).clusterVersion).toBe(5);

    await letAWeekPass(cluster, [2]);
    await restart(cluster, ALL, EXECUTABLE);
    await waitFor("the version rises", async () => (await cluster.status(2)).clusterVersion === 6);
  },
);

longTest(
  "V6: upgrade finish names a member that is old or down, and works at followers and frontends",
  async () => {
    await using cluster = await clusterOf08();
    const finish = (n: number) => at(cluster, n, "upgrade", "finish");
    const lead = (n: number) =>
      waitFor(
        `server ${n} leads`,
        async () =>
          (await at(cluster, 0, "transfer-leadership", `--to=${n}`)).code === 0 ||
          (await cluster.status(n)).role === "leader",
      );
    await restart(cluster, [0, 1], EXECUTABLE);
    expect((await finish(2)).stderr).toContain("does not run this release");
    for (const leader of [2, 1]) {
      await lead(leader);
      expect(await finish(0)).toMatchObject({
        code: 6,
        stderr: expect.stringContaining("server 2 (server-2) runs an older release"),
      });
    }
    await cluster.stop([2]);
    expect((await finish(0)).stderr).toContain("server 2 (server-2) does not answer");
    expect((await at(cluster, 0, "status")).stdout).toContain("previous release at least until");
    expect((await cluster.status(1)).clusterVersion).toBe(5);

    await restart(cluster, [2], EXECUTABLE);
    await cluster.startFrontend("--servers", cluster.address(0));
    await waitFor("the upgrade is finished", async () =>
      (await cluster.run("upgrade", "finish")).stdout.includes("is 6 now"),
    );
    expect(await finish(0)).toMatchObject({ code: 0, stdout: "the cluster version is already 6\n" });
    await waitFor(
      "status shows no wait",
      async () => !(await at(cluster, 0, "status")).stdout.includes("upgrade:"),
    );
  },
);

longTest("V6: an old copy begins a new week, whose end lets no revision jump", async () => {
  await using cluster = await clusterOf08();
  await restart(cluster, ALL, EXECUTABLE);
  await letAWeekPass(cluster, ALL);
  await rename(cluster.stateDirectory, `${cluster.stateDirectory}.old`);
  await cp(`${cluster.stateDirectory}.old`, cluster.stateDirectory, { recursive: true });
  const copiedMs = Date.now();
  await restart(cluster, ALL, EXECUTABLE);
  expect(await endOfWait(cluster)).toBeGreaterThan(copiedMs + 6 * DAY_MS);
  const warns = async () => (await at(cluster, 0, "check")).stdout.includes("revisions of lost writes");
  await waitFor("the warning", warns);

  await letAWeekPass(cluster, ALL);
  await restart(cluster, ALL, EXECUTABLE);
  await waitFor("the version rises", async () => (await cluster.status(0)).clusterVersion === 6);
  expect(Number((await put(cluster, 0, "after")).header?.revision)).toBeLessThan(10);
  expect(await warns()).toBe(false);
});

/** Each writes the key "meanwhile", saves it if needed, and resolves to the flags that recover it. */
const RECOVERIES: Record<string, (cluster: Deployment) => Promise<string[]>> = {
  "a force": async (cluster) => {
    await put(cluster, 0, "meanwhile");
    return ["--force-new-cluster"];
  },
  async "a restore of a backup"(cluster) {
    await put(cluster, 0, "meanwhile");
    expect((await at(cluster, 0, "snapshot", "save", "saved")).code).toBe(0);
    return ["--restore", "saved"];
  },
  async "a restore of etcdctl's snapshot"(cluster) {
    await put(cluster, 0, "meanwhile");
    await Bun.write(join(cluster.directory, "saved"), await cluster.snapshotForEtcd(0));
    return ["--restore", "saved"];
  },
  async "a restore of an archive"(cluster) {
    const archive = join(cluster.directory, "archive");
    const agent = cluster.spawn("agent", [
      EXECUTABLE,
      "backup",
      "run",
      archive,
      "--address",
      cluster.address(0),
    ]);
    await waitFor("a base", () => agent.output().includes("base stored"));
    await put(cluster, 0, "meanwhile");
    await waitFor("the log", async () => (await cluster.status(0)).archives[0]?.lagMs === 0);
    await agent.stop("SIGTERM");
    return ["--restore", archive];
  },
};

for (const [name, prepare] of Object.entries(RECOVERIES))
  longTest.each(["this release", "0.8"])(
    `V6: after ${name} with %s, 0.8 serves the writes of the week`,
    async (release) => {
      await using cluster = await clusterOf08([0]);
      await restart(cluster, [0], EXECUTABLE);
      const flags = await prepare(cluster);
      await cluster.stop([0]);
      const isRestore = flags.includes("--restore");
      if (isRestore) await rm(cluster.stateDirectory, { recursive: true });
      await cluster.start(0, {
        program: release === "0.8" ? old() : EXECUTABLE,
        flags,
        ...(isRestore && { peers: [0] }),
      });
      await put(cluster, 0, "after");
      // A member that joins begins with the cluster's first version.
      const { clusterVersion, firstVersion = 1 } = await cluster.status(0);
      expect(Math.max(clusterVersion ?? 0, firstVersion)).toBe(5);
      await restart(cluster, [0], old());
      expect([await has(cluster, 0, "meanwhile"), await has(cluster, 0, "after")]).toEqual([true, true]);
    },
  );

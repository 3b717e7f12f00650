/** The runbook for a lost majority, and the mistakes that are near to it. */
import { cpSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { $ } from "bun";
import { expect } from "bun:test";
import { overwrite, zeroBlock } from "../../harness/blocks.ts";
import { Deployment } from "../../harness/deployment.ts";
import type { LaunchOptions } from "../../harness/layout.ts";
import { EXECUTABLE } from "../../harness/programs.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";

const peers = [0, 1, 2];
const FORCE: LaunchOptions = { peers, flags: ["--force-new-cluster"] };
const ALL_KEYS = { key: "AA==", range_end: "AA==" };

function put(key: string, value: string): object {
  return { request_put: { key: btoa(key), value: btoa(value) } };
}

async function write(cluster: Deployment, from: number, to: number): Promise<void> {
  for (let at = from; at < to; at += 10) {
    const success = Array.from({ length: 10 }, (_, n) => put(`key-${at + n}`, "v".repeat(200)));
    await waitFor("a write", () => cluster.call(0, "kv/txn", { success }));
  }
}

async function keysAt(cluster: Deployment, n: number): Promise<readonly string[]> {
  const answer = await waitFor("a read", () => cluster.call(n, "kv/range", { ...ALL_KEYS, keys_only: true }));
  return (answer.kvs ?? []).map(({ key }) => atob(key));
}

/** Leaves all members stopped: 0 and 1 with 100 keys, and 2 with 50. */
async function leaveLastBehind(cluster: Deployment): Promise<void> {
  await cluster.bootstrap(peers);
  await write(cluster, 0, 50);
  await keysAt(cluster, 2);
  await cluster.stop([2]);
  await write(cluster, 50, 100);
  await cluster.kill([0, 1]);
}

function fileOf(cluster: Deployment, n: number, pattern: string): string {
  const paths = new Bun.Glob(`server_${n}${pattern}`).scanSync({
    cwd: cluster.dataDirectory(n),
    absolute: true,
  });
  return [...paths].toSorted().at(-1) ?? "";
}

async function refusalOf(cluster: Deployment, n: number, options: LaunchOptions = FORCE): Promise<string> {
  const member = cluster.launch(n, options);
  await waitFor(`m${n} exits`, () => !cluster.isRunning(n));
  const { code, output } = await member.ended;
  expect(code).toBe(1);
  return output.slice(output.lastIndexOf("--force-new-cluster is refused"));
}

longTest.each([
  ["etcd", { peers, prefix: ["env", "ETCD_FORCE_NEW_CLUSTER=true"] }],
  ["native", FORCE],
] as const)("B6: a refused force waits for the operator, with %s flags", async (style, force) => {
  await using cluster = await Deployment.create({ style });
  await cluster.bootstrap(peers);
  await write(cluster, 0, 50);
  await cluster.stop([2]);
  await write(cluster, 50, 100);
  expect(await refusalOf(cluster, 2, force)).toContain("two clusters would accept writes");
  await cluster.kill([0, 1]);
  expect(await refusalOf(cluster, 2, force)).toContain("waits for an operator");

  await cluster.bootstrap(peers);
  expect(await keysAt(cluster, 2)).toHaveLength(100);
  await cluster.stop(peers);
  await cluster.start(2, force);
  expect(await keysAt(cluster, 2)).toHaveLength(100);
  expect(await refusalOf(cluster, 0, force)).toContain("has already forced a new cluster");
});

longTest("B6: a force heeds a longer log, also in damaged files", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  await leaveLastBehind(cluster);
  const expectRefusal = async (): Promise<void> => {
    const refusal = await refusalOf(cluster, 2, FORCE);
    expect(refusal).toContain(`${cluster.address(1)} has a more complete log`);
    await cluster.kill([1]);
    rmSync(/delete (\S+), and start again/.exec(refusal)?.[1] ?? "");
  };
  cluster.launch(1, { peers });
  await waitFor("m1 answers", () => cluster.status(1));
  await expectRefusal();

  zeroBlock(fileOf(cluster, 1, "/log-*"), "first");
  writeFileSync(fileOf(cluster, 1, ".json"), "destroyed");
  const damaged = cluster.launch(1, { peers });
  await waitFor("m1 waits", () => damaged.output().includes("stay as they are"));
  await expectRefusal();

  await cluster.start(2, FORCE);
  expect(await keysAt(cluster, 2)).toHaveLength(50);
});

longTest.each([
  ["etcd", "destroyed"],
  ["etcd", "deleted"],
  ["native", "deleted"],
] as const)(
  "B5: with %s flags, the runbook picks the longest log, whose state file is %s",
  async (style, how) => {
    await using cluster = await Deployment.create({ style });
    await leaveLastBehind(cluster);
    const stateFile = fileOf(cluster, 0, ".json");
    if (how === "deleted") rmSync(stateFile);
    else zeroBlock(stateFile, "first");
    zeroBlock(fileOf(cluster, 1, "/log-*"), "last");

    const ends: number[] = [];
    for (const n of peers) {
      const stdout = await $`${EXECUTABLE} inspect ${cluster.dataDirectory(n)}`.nothrow().text();
      ends.push(
        Number(
          /as a survivor: term \d+, index (\d+)/.exec(stdout.slice(stdout.indexOf(`server ${n}:`)))?.[1],
        ),
      );
    }
    expect(ends[0]).toBeGreaterThan(Math.max(...ends.slice(1)));
    const file = `${cluster.directory}/saved`;
    const saved =
      await $`${EXECUTABLE} snapshot save --data-dir ${cluster.dataDirectory(0)} ${file} --json`.json();
    expect(saved).toMatchObject({ keys: 100, index: ends[0] });

    // A member that is behind is no obstacle.
    cluster.launch(2, { peers });
    await waitFor("m2 answers", () => cluster.status(2));
    await cluster.start(0, FORCE);
    expect(await keysAt(cluster, 0)).toHaveLength(100);
  },
);

longTest(
  "B5: a force gets past the writes that need a lost value, and names the one that it leaves out",
  async () => {
    await using cluster = await Deployment.create({ style: "etcd" });
    const [key, value] = [btoa("lost"), "precious".repeat(4)];
    await cluster.start(0);
    await waitFor("a write", () => cluster.call(0, "kv/txn", { success: [put("lost", value)] }));
    await cluster.stop([0]);
    // This leaves the value in a segment, and in no log but that of the kept history, from which it could be repaired.
    await cluster.start(0, { flags: ["--force-new-cluster"] });
    await keysAt(cluster, 0);
    await Bun.$`rm -r ${cluster.dataDirectory(0)}/server_0/set-aside-1`;
    const compare = (result: string, operand: string) => [
      { key, target: "VALUE", result, value: btoa(operand) },
    ];
    for (const transaction of [
      { compare: compare("EQUAL", value), success: [put("equal", "")] },
      { success: [{ request_put: { key, ignore_value: true, prev_kv: true } }, put("kept", "")] },
      {
        success: [
          put("sorted", "s"),
          { request_range: { ...ALL_KEYS, sort_target: "VALUE", sort_order: "ASCEND" } },
        ],
      },
      { compare: compare("GREATER", "a"), success: [put("greater", "")] },
      { success: [put("later", "")] },
    ])
      await cluster.call(0, "kv/txn", transaction);
    await cluster.kill([0]);
    const values = fileOf(cluster, 0, "/segment-00000001.values");
    overwrite(values, readFileSync(values).indexOf(value), Buffer.from("rot"));

    const blocked = cluster.launch(0);
    await waitFor("m0 names the way out", () => blocked.output().includes("all later writes wait for"));
    await cluster.kill([0]);
    const forced = await cluster.start(0, {
      flags: ["--force-new-cluster", "--bump-revision=1000000000", "--mark-compacted"],
    });
    expect(await keysAt(cluster, 0)).toEqual(["equal", "kept", "later", "lost", "sorted"]);
    expect(forced.output().match(/a transaction is left out/g)).toHaveLength(1);
    await expect(cluster.call(0, "kv/range", { key })).rejects.toThrow("is damaged");
    await cluster.call(0, "kv/put", { key, value: key });
    expect(await cluster.call(0, "kv/range", { key })).toMatchObject({ kvs: [{ value: key }] });
  },
);

longTest.each(["older", "newer"])(
  "B5: a copy of a running member is forced, with a state file that is %s than the rest",
  async (age) => {
    await using cluster = await Deployment.create({ style: "etcd" });
    const dataDirectory = `${cluster.directory}/copy`;
    let state = Buffer.alloc(0);
    const copy = (isState: boolean): void => {
      cluster.pause(0);
      if (isState) state = readFileSync(fileOf(cluster, 0, ".json"));
      else cpSync(cluster.dataDirectory(0), dataDirectory, { recursive: true });
      cluster.resume(0);
    };
    // With two voters, m0 has every acknowledged write on its disk.
    await cluster.bootstrap([0, 1]);
    await write(cluster, 0, 50);
    copy(age === "older");
    await write(cluster, 50, 60);
    await cluster.server(0).call("TakeSnapshot", { anyServer: true }, 30_000);
    await write(cluster, 60, 100);
    copy(age === "newer");
    for (const name of ["server_0.json", "server_0/state-copy.json"])
      writeFileSync(`${dataDirectory}/${name}`, state);
    await cluster.kill([0, 1]);
    await cluster.start(0, { ...FORCE, dataDirectory });
    expect(await keysAt(cluster, 0)).toHaveLength(age === "older" ? 100 : 50);
  },
);

longTest("B10: ETCD_FORCE_NEW_CLUSTER at all members gives one cluster", async () => {
  await using cluster = await Deployment.create({ style: "etcd", tls: true });
  await leaveLastBehind(cluster);
  const shared = { peers, flags: ["--auto-rejoin"], prefix: ["env", "ETCD_FORCE_NEW_CLUSTER=true"] };
  const ends = await Promise.all(peers.map((n) => cluster.tryStart(n, shared)));
  const refusal = expect.stringContaining("--force-new-cluster is refused");
  expect(ends.flatMap((end) => end?.output ?? [])).toEqual([refusal, refusal]);
});

longTest("B9: with --auto-join, all members get the flags that `check` prints", async () => {
  await using cluster = await Deployment.create({ style: "etcd", tls: true });
  const flags = ["--auto-join"];
  await cluster.bootstrap(peers, { flags });
  await write(cluster, 0, 50);
  await keysAt(cluster, 2);
  await cluster.kill([0, 1]);
  for (const n of [0, 1]) {
    rmSync(cluster.dataDirectory(n), { recursive: true });
    cluster.launch(n, { peers, flags });
  }
  const adviceAt = (n: number): Promise<string> =>
    waitFor(`check at m${n} advises an order`, async () => {
      const { stdout, stderr } = await cluster.run(
        "check",
        "--address",
        cluster.address(n),
        "--tls",
        "server",
      );
      return /"(--replace-cluster \S+:force:m2:m0\+m1\+@\w+)"/.exec(stdout + stderr)?.[1] ?? null;
    });
  const advice = await adviceAt(2);
  expect(await adviceAt(0)).toBe(advice);
  await cluster.stop(peers);
  await cluster.bootstrap(peers, { flags: [...flags, ...advice.split(" ")] });
  expect(await keysAt(cluster, 0)).toHaveLength(50);
});

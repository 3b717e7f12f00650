/** Mistakes of operators and faults of disks after which release 0.3 lost data. */
import { chownSync, readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { describe, expect } from "bun:test";
import { ANONYMOUS_PLAINTEXT_DIALER } from "../../../src/net/dialer.ts";
import { RpcClient } from "../../../src/net/rpc-client.ts";
import { EtcdApi } from "../../conformance/any-etcd/etcd-api.ts";
import { zeroBlock } from "../../harness/blocks.ts";
import { CAN_INJECT, failCalls } from "../../harness/failing-disk.ts";
import { OperatedDeployment, SPARE, type FileKind } from "../torture/mistakes/operated-deployment.ts";
import { CAN_MOUNT } from "../../harness/small-disk.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";
import { needs } from "../../needs.ts";
import { ALL_KEYS, decoded } from "../../harness/gateway.ts";

const SIGNALS = ["SIGTERM", "SIGKILL"] as const;
/** Two election timeouts and more. On a slow machine, a test may miss a fault in this time, but never fails for it. */
const WATCH_MS = 4000;
const PAIRS = Array.from({ length: 100 }, (_, at) => ({
  key: `key-${100 + at}`,
  value: `${at}-`.repeat(40),
}));

async function write(cluster: OperatedDeployment, n: number): Promise<void> {
  for (let at = 0; at < PAIRS.length; at += 10) await cluster.putAll(n, PAIRS.slice(at, at + 10));
}

/** Starts the cluster, with all values in segments. */
async function fill(cluster: OperatedDeployment): Promise<void> {
  await cluster.bootstrapTogether();
  await write(cluster, 0);
  for (const n of cluster.members) await cluster.checkpoint(n);
}

async function read(cluster: OperatedDeployment, n: number, timeoutMs?: number): Promise<typeof PAIRS> {
  const { kvs = [] } = await cluster.call(n, "kv/range", ALL_KEYS, timeoutMs);
  return kvs.map(decoded);
}

/** Starts the members that are down, and expects all keys at every member. */
async function expectRecovery(cluster: OperatedDeployment): Promise<void> {
  for (const n of cluster.members) if (!cluster.isRunning(n)) cluster.launch(n);
  await cluster.untilServing();
  for (const n of cluster.members)
    expect(await waitFor(`m${n} serves all keys`, () => read(cluster, n))).toEqual(PAIRS);
}

/** The members may refuse reads, but an answer must have all keys. */
async function expectNoWrongAnswer(
  cluster: OperatedDeployment,
  members: readonly number[],
  forMs: number = WATCH_MS,
): Promise<void> {
  await cluster.untilStarted(members);
  for (const endMs = Date.now() + forMs; Date.now() < endMs; await Bun.sleep(100)) {
    for (const n of members) expect(await read(cluster, n, 500).catch(() => PAIRS)).toEqual(PAIRS);
  }
}

/** Resolves to the output of a member that must exit with an error. */
async function refusalOf(cluster: OperatedDeployment, n: number): Promise<string> {
  await waitFor(`m${n} exits`, () => !cluster.isRunning(n));
  const { code, output } = await cluster.process(n).ended;
  expect(code).toBeGreaterThan(0);
  return output;
}

function newest(cluster: OperatedDeployment, n: number, kind: FileKind): string {
  return cluster.path(n, cluster.files(n, kind).at(-1));
}

describe("nothing is deleted before its replacement is verified", () => {
  longTest("three members write their deleted logs back", async () => {
    await using cluster = await OperatedDeployment.onVolumes(3);
    await cluster.bootstrapTogether();
    await write(cluster, 0);
    for (const n of cluster.members) rmSync(newest(cluster, n, "log"));
    const again = { key: btoa("key-100"), value: btoa("0-".repeat(40)) };
    for (let count = 0; count < 20; count++)
      await waitFor("a put", () => cluster.call(0, "kv/put", again, 1000));
    await cluster.stop(cluster.members);
    await expectRecovery(cluster);
  });

  longTest.each(["a stop", "a write"])("a single member writes its deleted log back at %s", async (when) => {
    await using cluster = await OperatedDeployment.onVolumes(1);
    await cluster.bootstrapTogether();
    await write(cluster, 0);
    rmSync(newest(cluster, 0, "log"));
    const again = { key: btoa("key-100"), value: btoa("0-".repeat(40)) };
    if (when === "a stop") await cluster.stop([0]);
    await waitFor("m0 exits", async () => {
      await cluster.call(0, "kv/put", again).catch(() => null);
      return !cluster.isRunning(0);
    });
    await expectRecovery(cluster);
  });

  needs("the right to mount", CAN_MOUNT).longTest(
    "values that belong to another user are back after chown",
    async () => {
      await using cluster = await OperatedDeployment.onVolumes(1);
      await fill(cluster);
      await cluster.stop([0]);
      const path = newest(cluster, 0, "values");
      const values = readFileSync(path);
      chownSync(path, 0, 0);
      cluster.launch(0);
      expect(await refusalOf(cluster, 0)).toMatch(/\.values.*(?:EACCES|permission denied)/i);
      expect(readFileSync(path)).toEqual(values);
      await cluster.volumes.restoreRights(cluster.volume(0));
      await expectRecovery(cluster);
    },
  );

  needs("strace and the right to mount", CAN_INJECT).longTest(
    "the values of a single member are back after seconds of EIO",
    async () => {
      await using cluster = await OperatedDeployment.onVolumes(1);
      await fill(cluster);
      await cluster.stop([0]);
      cluster.launch(0);
      await cluster.untilServing();
      const paths = cluster.files(0, "values").map((name) => join(cluster.dataDirectory(0), name));
      const end = await failCalls(cluster.process(0).pid, { calls: "reads", code: "EIO", paths });
      await expectNoWrongAnswer(cluster, [0], 12_000);
      expect(await end()).toBeGreaterThan(0);
      await expectRecovery(cluster);
    },
  );

  longTest.each(["its state file", "its state file and marks"])(
    "a member with zeros in %s supplies the last copy of values",
    async (what) => {
      await using cluster = await OperatedDeployment.onVolumes(3);
      await cluster.bootstrapTogether();
      await cluster.stop([2]);
      await write(cluster, 0);
      // The logs must not have the values any more, so their first file has to fill up.
      for (let count = 0; count < 18; count++)
        await cluster.putAll(0, [{ key: "ballast", value: "x".repeat(1_000_000) }]);
      await waitFor("the ballast is deleted", () =>
        cluster.call(0, "kv/deleterange", { key: btoa("ballast") }),
      );
      for (const n of [0, 1]) await cluster.checkpoint(n);
      await cluster.stop([0, 1]);
      zeroBlock(cluster.path(1, cluster.files(1, "values")[0]), "first");
      for (const name of [
        ...cluster.files(0, "state"),
        ...(what.endsWith("marks") ? cluster.files(0, "marks") : []),
      ])
        zeroBlock(cluster.path(0, name), "first");
      await expectRecovery(cluster);
    },
  );

  needs("the right to mount", CAN_MOUNT).longTest(
    "a member with a full disk rebuilds a keys file in its reserve",
    async () => {
      await using cluster = await OperatedDeployment.onVolumes(3);
      await fill(cluster);
      await cluster.stop([1]);
      zeroBlock(newest(cluster, 1, "keys"), "last");
      await cluster.volumes.fill(cluster.volume(1));
      await expectRecovery(cluster);
    },
  );
});

describe("a member knows whose files it has", () => {
  longTest("it exits when its volume is mounted late, and leaves the volume as it is", async () => {
    await using cluster = await OperatedDeployment.onVolumes(1);
    await fill(cluster);
    await cluster.stop([0]);
    const volume = await cluster.exchange(0);
    const contents = cluster.volumes.contents(volume);
    cluster.launch(0);
    await cluster.putAll(0, [{ key: "stray", value: "" }]);
    await cluster.volumes.mount(cluster.dataDirectory(0), volume);
    await refusalOf(cluster, 0);
    expect(cluster.volumes.contents(volume)).toEqual(contents);
    await expectRecovery(cluster);
  });

  longTest("files from before a rejoin do not vote", async () => {
    await using cluster = await OperatedDeployment.onVolumes(3);
    await cluster.bootstrapTogether();
    await cluster.stop([1]);
    const volume = await cluster.exchange(1);
    cluster.launch(1, { flags: ["--auto-rejoin"] });
    await cluster.untilServing();
    await cluster.stop([2]);
    await write(cluster, 1);
    await cluster.stop([0, 1]);
    await cluster.exchange(1, volume);
    for (const n of [1, 2]) cluster.launch(n, { flags: ["--auto-rejoin"] });
    await expectNoWrongAnswer(cluster, [1, 2]);
    await expectRecovery(cluster);
  });

  longTest("a first member that lists only itself rejoins, and serves no second cluster", async () => {
    await using cluster = await OperatedDeployment.onVolumes(3);
    await cluster.bootstrapOneByOne();
    await write(cluster, 0);
    await cluster.stop([0]);
    await cluster.exchange(0);
    cluster.launch(0, { flags: ["--auto-rejoin"] });
    await expectRecovery(cluster);
  });

  longTest(
    "P19: a first member with default flags rejoins, and keeps what it has acknowledged alone",
    async () => {
      await using cluster = await OperatedDeployment.onVolumes(3);
      await cluster.bootstrapOneByOne();
      await write(cluster, 0);
      await cluster.stop(cluster.members);
      await cluster.exchange(0);
      cluster.launch(0);
      await cluster.putAll(0, [{ key: "stray", value: "" }]);
      // An open stream makes the shutdown before the rejoin take longer.
      const api = new EtcdApi(cluster.clientAddress(0));
      cluster.defer(() => api.close());
      const watching = api.watch();
      watching.ask("stray", {});
      await watching.stream.next();
      for (const n of [1, 2]) cluster.launch(n);
      await waitFor(
        "m0 has the keys of the others",
        async () => (await read(cluster, 0)).length === PAIRS.length,
      );
      await expectRecovery(cluster);
      expect((await cluster.probe(0))?.vitals?.setAsideWrites).toContain("server_0.replaced-");
    },
  );

  longTest("P19: an added member rejoins while the only peer in its flags is down", async () => {
    await using cluster = await OperatedDeployment.onVolumes(5);
    await cluster.bootstrapOneByOne();
    await cluster.stop([0, 1]);
    await cluster.exchange(1);
    cluster.launch(1, { flags: ["--auto-rejoin"] });
    await cluster.untilServing([1]);
  });

  longTest("a copy that starts first at another peer URL does not displace the member", async () => {
    await using cluster = await OperatedDeployment.onVolumes(3);
    await fill(cluster);
    await cluster.stop([2]);
    await cluster.exchange(SPARE, await cluster.volumes.add(cluster.volume(2)));
    cluster.launch(SPARE, { flags: ["--name=m2"] });
    await expectNoWrongAnswer(cluster, [SPARE]);
    await expectRecovery(cluster);
    const { members = [] } = await cluster.call(0, "cluster/member/list", {});
    expect(members.flatMap(({ peerURLs }) => peerURLs)).toContain(cluster.peerUrl(2));
    const report = new RegExp(`(?:"warn"|"error"|raftkv: ).*${cluster.address(SPARE)}`);
    await waitFor("the duplicate is reported", () =>
      [...cluster.members, SPARE].some((n) => report.test(cluster.process(n).output())),
    );
  });

  longTest("two members that swap their addresses refuse to start, or work", async () => {
    await using cluster = await OperatedDeployment.onVolumes(3);
    await fill(cluster);
    await cluster.stop([1, 2]);
    for (const n of [1, 2]) cluster.launch(n, { flags: cluster.peerFlags(3 - n) });
    for (const n of [1, 2]) {
      await waitFor(`m${n} exits or serves`, async () => !cluster.isRunning(n) || cluster.serves(n));
      if (!cluster.isRunning(n)) expect(await refusalOf(cluster, n)).toContain(cluster.address(n));
    }
    await cluster.stop([1, 2]);
    await expectRecovery(cluster);
  });
});

describe("a member that may have forgotten does not vote", () => {
  longTest.each([...SIGNALS])(
    "it abstains until it has the end of its log again, after %s",
    async (signal) => {
      await using cluster = await OperatedDeployment.onVolumes(3);
      await cluster.bootstrapTogether();
      await cluster.stop([2]);
      await write(cluster, 0);
      await cluster.stop([0, 1], signal);
      zeroBlock(newest(cluster, 1, "log"), "last");
      // The second start must still know of the loss.
      for (let start = 0; start < 2; start++) {
        for (const n of [1, 2]) cluster.launch(n);
        await expectNoWrongAnswer(cluster, [1, 2]);
        await cluster.stop([1, 2], "SIGKILL");
      }
      await expectRecovery(cluster);
    },
  );

  longTest.each([...SIGNALS])(
    "a single member names the flag that accepts a lost end, after %s",
    async (signal) => {
      await using cluster = await OperatedDeployment.onVolumes(1);
      await cluster.bootstrapTogether();
      await write(cluster, 0);
      await cluster.stop([0], signal);
      zeroBlock(newest(cluster, 0, "log"), "last");
      cluster.launch(0);
      expect(await refusalOf(cluster, 0)).toContain("--force-new-cluster");
      cluster.launch(0, { flags: ["--force-new-cluster"] });
      await cluster.untilServing();
      const left = await read(cluster, 0);
      expect(left.length).toBeGreaterThan(PAIRS.length / 2);
      expect(left).toEqual(PAIRS.slice(0, left.length));
    },
  );

  longTest("a rejoin does not make the cluster wait for an election timeout", async () => {
    await using cluster = await OperatedDeployment.onVolumes(3);
    await fill(cluster);
    // With this timeout, no member would campaign by itself while the test waits.
    const patient = "--election-timeout=50000";
    for (const n of cluster.members) {
      await cluster.stop([n]);
      cluster.launch(n, { flags: [patient] });
      await cluster.untilServing();
    }
    await cluster.stop([2]);
    await cluster.exchange(2);
    cluster.launch(2, { flags: [patient, "--auto-rejoin"] });
    await waitFor("m2 votes again", () => cluster.serves(2), 45_000);
  });
});

longTest("a member that waits for its rebuild gives its files to no caller without a login", async () => {
  await using cluster = await OperatedDeployment.onVolumes(3);
  await fill(cluster);
  const clusterId = (await waitFor("m0 responds", () => cluster.probe(0))).clusterId;
  await cluster.call(0, "auth/user/add", { name: "root", password: "example" });
  await cluster.call(0, "auth/user/grant", { user: "root", role: "root" });
  await cluster.call(0, "auth/enable", {});
  await cluster.stop(cluster.members);
  // With only its log damaged, the member might repair that alone, and not wait.
  for (const kind of ["log", "checkpoint"] as const) zeroBlock(newest(cluster, 0, kind), "first");
  cluster.launch(0);
  await cluster.untilStarted([0]);
  const client = new RpcClient("KeyValueStore", cluster.address(0), ANONYMOUS_PLAINTEXT_DIALER);
  const outcome = await waitFor("m0 answers", () =>
    client.call("ReadFile", { clusterId, name: "state", offset: 0 }, 10_000).then(
      () => "served",
      (error: unknown) =>
        /permission|user name|log in|only .*servers/i.test(`${Object(error).code} ${String(error)}`)
          ? "refused"
          : Promise.reject(error),
    ),
  ).finally(() => client.close());
  expect(outcome).toBe("refused");
});

/** `make upgrade`: upgrades three members one by one under load (V1 to V6). The argument is the executable of a release. */
import assert from "node:assert/strict";
import { resolve } from "node:path";
import { $ } from "bun";
import { requireDefined } from "../../../src/base/assert.ts";
import { MAX_SUPPORTED_CLUSTER_VERSION } from "../../../src/engine/kv/cluster-version.ts";
import { EXECUTABLE } from "../../harness/programs.ts";
import { Deployment } from "../../harness/deployment.ts";
import { waitFor } from "../../harness/waiting.ts";
import { optionsOf, MEMBERS, UpgradeOperator, type Program } from "./operator.ts";
import { bytes } from "../../conformance/any-etcd/etcd-api.ts";
import { KeyHistory } from "./history.ts";
import { writeOtherKinds } from "./other-writes.ts";
import { Workload } from "./workload.ts";

const OLD: Program = { path: resolve(requireDefined(Bun.argv[2], "the old executable is named")), flags: [] };
const OLD_VERSION: number = (await $`${OLD.path} version --json`.json()).clusterVersion;
const NEW: Program = { path: EXECUTABLE, flags: ["--corrupt-check-time=1s"] };

/** Runs an action, and then checks the service, the cluster version and the hashes of the keys at all members. */
type Step = (what: string, action: () => Promise<unknown>, version?: number) => Promise<void>;
type Plan = (cluster: UpgradeOperator, step: Step, load: Workload) => Promise<void>;

const straight: Plan = async (cluster, step) => {
  await step("m0, an old leader", () => cluster.lead(0));
  await step("m1 is upgraded", () => restart(cluster, 1, NEW));
  await step("m1 serves other kinds of writes", () => writeOtherKinds(cluster, 1));
  await step("m2 is upgraded", () => restart(cluster, 2, NEW));
  await step("m0 is upgraded", () => restart(cluster, 0, NEW));
  await step("the upgrade is finished", () => finishUpgrade(cluster), MAX_SUPPORTED_CLUSTER_VERSION);
  if (OLD_VERSION === MAX_SUPPORTED_CLUSTER_VERSION) return;
  await step(
    "the old program refuses the files of m1",
    async () => {
      await cluster.stop(1);
      await expectRefusal(
        cluster,
        1,
        /server_\d+\.json: has format \d+; this version of raftkv reads format \d/,
      );
      await cluster.start(1, NEW);
    },
    MAX_SUPPORTED_CLUSTER_VERSION,
  );
  await step(
    "the old program cannot join, and the new one can",
    async () => {
      await cluster.lead(0);
      const request = { peerURLs: [cluster.members.peerUrl(3)], isLearner: true };
      const { member } = await cluster.insist(0, "Cluster/MemberAdd", request);
      await expectRefusal(cluster, 3, /cannot join/);
      assert.match([...MEMBERS, 3].map((n) => cluster.output(n)).join("\n"), /too old for its cluster/);
      await cluster.start(3, NEW);
      await cluster.stop(3);
      await cluster.insist(0, "Cluster/MemberRemove", { ID: member.ID });
    },
    MAX_SUPPORTED_CLUSTER_VERSION,
  );
};

const withRollback: Plan = async (cluster, step, load) => {
  const history = new KeyHistory(cluster);
  // The two other members run the same program, so an election does not change which program sends the snapshot.
  const restartBehind = async (n: number, program: Program): Promise<void> => {
    await cluster.stop(n);
    const others = MEMBERS.filter((other) => other !== n);
    const [writer = 0] = others;
    const firstMissed = (await cluster.status(writer)).lastLogIndex + 1;
    await history.extend(writer);
    await history.compact(writer);
    // A leader sends entries from its log files if it can.
    // So the first file must fill up, and be deleted.
    const ballast = { key: bytes("ballast"), value: Buffer.alloc(1_000_000) };
    for (let count = 0; count < 18; count++) await cluster.insist(writer, "KV/Put", ballast);
    const statuses = () => Promise.all(others.map((other) => cluster.status(other)));
    const missed = Math.max(...(await statuses()).map(({ lastLogIndex }) => lastLogIndex)) + 100;
    await waitFor("the log is compacted", async () => {
      await Promise.all(others.flatMap((other) => Array.from({ length: 100 }, () => load.write(other))));
      return (await statuses()).every(({ firstLogIndex }) => firstLogIndex > missed);
    });
    // Only the leader keeps the files that a follower lacks.
    const follower = (await statuses()).findIndex(({ role }) => role !== "leader");
    const successor = others[follower] ?? writer;
    // For some seconds every member holds them for a copy, and a new leader would send their entries.
    await waitFor(
      "the first missed entry is deleted",
      async () => !(await cluster.holdsLog(successor, firstMissed)),
    );
    await cluster.lead(successor);
    await cluster.start(n, program);
    await cluster.logs(n, /installed/);
    await history.check(n);
  };
  await step("a key gets a history", () => history.extend(0));
  await step("m0 is upgraded, and gets a snapshot from an old leader", () => restartBehind(0, NEW));
  await step("m0, a new leader of old members", () => cluster.lead(0));
  await step("m1 is upgraded", () => restart(cluster, 1, NEW));
  await step("m2 stays old, and gets a snapshot from a new leader", () => restartBehind(2, OLD));
  await step("m2, an old leader of new members", () => cluster.lead(2));
  await step("m1 is killed, and goes back", () => restart(cluster, 1, OLD, "SIGKILL"));
  await step("m0 leads again", () => cluster.lead(0));
  await step("m2 is upgraded: each member has run the new program once", () => restart(cluster, 2, NEW));
  for (const n of [0, 2]) await step(`m${n} goes back`, () => restart(cluster, n, OLD));
  for (const n of [0, 1]) await step(`m${n} is upgraded`, () => restart(cluster, n, NEW));
  await step("m2 is upgraded", () => restart(cluster, 2, NEW));
  await step("each member writes a checkpoint, and starts from it", async () => {
    for (const n of MEMBERS) {
      await waitFor(`m${n} has a checkpoint`, async () => {
        await Promise.all(Array.from({ length: 100 }, () => load.write(n)));
        return cluster.hasCheckpoint(n);
      });
      await restart(cluster, n, NEW);
      await history.check(n);
    }
  });
  // The cluster version has not risen, so the old program must read all that the new one has written.
  await step("the upgraded cluster serves other kinds of writes", () => writeOtherKinds(cluster, 1));
  for (const n of MEMBERS) {
    await step(`m${n} goes back after the complete upgrade`, async () => {
      await restart(cluster, n, OLD, n === 1 ? "SIGKILL" : "SIGTERM");
      await history.check(n);
    });
  }
  await step("m0 is upgraded, to compare the states of all members", () => restart(cluster, 0, NEW));
};

async function finishUpgrade({ members }: UpgradeOperator): Promise<void> {
  const command = ["upgrade", "finish", "--user=root:root", "--address", members.clientAddress(1)];
  await waitFor("the command succeeds", async () => {
    const { code, stderr } = await members.run(...command);
    assert.equal(code, 0, stderr);
    return true;
  });
}

async function restart(
  cluster: UpgradeOperator,
  n: number,
  program: Program,
  signal?: NodeJS.Signals,
): Promise<void> {
  await cluster.stop(n, signal);
  await cluster.start(n, program);
}

async function expectRefusal(cluster: UpgradeOperator, n: number, reason: RegExp): Promise<void> {
  const { ended } = cluster.members.launch(n, optionsOf(n, OLD));
  await cluster.logs(n, reason);
  const { code, output } = await ended;
  assert.notEqual(code, 0);
  assert.doesNotMatch(output, /damaged/);
}

async function checkMembers(cluster: UpgradeOperator, version: number): Promise<void> {
  const { revision } = (await cluster.insist(0, "KV/Range", { key: bytes("a") })).header;
  const hashes = new Set<number>();
  for (const n of MEMBERS) {
    await waitFor(
      `m${n} has cluster version ${version}`,
      async () => (await cluster.status(n)).clusterVersion === version,
    );
    const { hash, header } = await cluster.insist(n, "Maintenance/HashKV", { revision });
    assert.equal(header.member_id, cluster.memberId(n), `m${n} has not kept its member id`);
    hashes.add(hash);
  }
  assert.equal(hashes.size, 1, `the hashes of revision ${revision} differ`);
}

async function run(title: string, plan: Plan): Promise<void> {
  process.stdout.write(`${title}\n`);
  await using members = await Deployment.create({ style: "etcd" });
  using cluster = new UpgradeOperator(members);
  await using load = new Workload(cluster);
  await Promise.all(MEMBERS.map((n) => cluster.start(n, OLD)));
  await load.start();
  const step: Step = async (what, action, version = OLD_VERSION) => {
    process.stdout.write(`  ${what} (cluster version ${version})\n`);
    await action();
    await load.checkService();
    await checkMembers(cluster, version);
  };
  await plan(cluster, step, load);
  const summary = await load.verify();
  // The members' own comparison also covers leases, users and retry ids.
  await cluster.lead(0);
  await cluster.logs(0, /statesEqual.*\d=(\w+)\W+\d=\1\W+\d=\1/, cluster.output(0).length);
  for (const n of MEMBERS) await cluster.stop(n);
  process.stdout.write(`  ok: ${summary}, and the hashes are equal\n`);
}

await run(`An upgrade from cluster version ${OLD_VERSION}`, straight);
await run("An upgrade that is taken back halfway, and again at its end", withRollback);

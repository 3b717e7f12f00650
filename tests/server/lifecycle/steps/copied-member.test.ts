/** Copies of running members, most of them taken with the system's tools under writes. */
import { $ } from "bun";
import { expect, test } from "bun:test";
import { restoreMemberFilesFromCopy } from "../../../../src/sim/lifecycle/file-copies.ts";
import { etcdRequest } from "../../../../src/sim/world/clients/etcd-messages.ts";
import { Deployment } from "../../../harness/deployment.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { longTest } from "../../../long-test.ts";
import { atSite } from "../../recording/simulated-site.ts";

const FLAGS = ["--snapshot-count=50"];
/** Each copies the directory $1 into $2. */
const CP = 'cp -r "$1/." "$2"';
const TAR = 'tar -C "$1" -c . | tar -C "$2" -x';
const ALL_KEYS = { key: "AA==", range_end: "AA==", keys_only: true };

/** Resolves to the keys that were acknowledged before the copies began. All members are killed then. */
async function copyUnderWrites(
  cluster: Deployment,
  members: readonly number[],
  tool: string,
): Promise<string[]> {
  const keys: string[] = [];
  const stop = new AbortController();
  const writers = [0, 1, 2, 3].map(async (writer) => {
    for (let count = 0; !stop.signal.aborted; count++) {
      const key = btoa(`${writer}-${count}`);
      await cluster.call(0, "kv/put", { key, value: btoa("v".repeat(2000)) }).then(
        () => keys.push(key),
        () => Bun.sleep(50),
      );
    }
  });
  const writeMore = (count: number = keys.length + 120) => waitFor("writes", () => keys.length >= count);
  await writeMore();
  const before = [...keys];
  const directories = members.map((n) => cluster.dataDirectory(n));
  // The tools report temporary files that vanish.
  for (const data of directories)
    await $`mkdir ${data}.copy; sh -c ${tool} sh ${data} ${data}.copy`.nothrow().quiet();
  await writeMore();
  // However fast the tool was, these files are from after further checkpoints.
  const late = 'cd "$1"; for file in server_?.json server_?/synced-end; do cat $file > "$1.copy/$file"; done';
  for (const data of directories) await $`sh -c ${late} sh ${data}`;
  stop.abort();
  await Promise.all(writers);
  await cluster.kill(members);
  return before;
}

async function expectKeys(cluster: Deployment, n: number, keys: readonly string[]): Promise<void> {
  const { kvs = [] } = await waitFor(`m${n} serves`, () => cluster.call(n, "kv/range", ALL_KEYS));
  expect(new Set(keys).difference(new Set(kvs.map(({ key }) => key)))).toEqual(new Set());
}

for (const [what, peers, tool, isInPlace] of [
  ["a single member starts from a copy by tar", [0], TAR, false],
  ["a single member starts from a copy over its old files", [0], CP, true],
  ["three copies by cp elect", [0, 1, 2], CP, false],
] as const) {
  longTest(`P20: ${what}`, async () => {
    await using cluster = await Deployment.create({ style: "etcd" });
    await cluster.bootstrap(peers, { flags: FLAGS });
    const keys = await copyUnderWrites(cluster, peers, tool);
    for (const data of peers.map((n) => cluster.dataDirectory(n))) {
      if (!isInPlace) await $`rm -r ${data}; mkdir ${data}`;
      await $`sh -c ${tool} sh ${data}.copy ${data}`;
    }
    await cluster.bootstrap(peers, { flags: FLAGS });
    for (const n of peers) {
      await expectKeys(cluster, n, keys);
      expect(cluster.process(n).output()).toContain("the files of this member are a copy");
      if (!isInPlace) expect(cluster.process(n).output()).toContain("the log of this copy lacks entries");
      expect(cluster.process(n).output()).not.toContain("has lost its end: this member");
    }
    const events = await cluster.run("events", "--json", "--address", cluster.clientAddress(0));
    expect(events.stdout).toContain("startedFromCopy");
  });
}

test.each([
  ["two complete copies elect after their wait for it", 2, 10_000],
  ["a complete copy and an original elect without that wait", 1, 3000],
])("P20: while the third member is down, %s", (_, copies, waitMs) =>
  atSite(1, async (site) => {
    const [first] = site.machines;
    for (const machine of site.machines) {
      machine.flags.initialCluster = site.machines.map(({ address }) => address);
      machine.start();
    }
    await site.learnClusterIdFrom(first);
    await site.callEtcdApi(first, etcdRequest("KV/Put", [1, "key"], [2, "value"]));
    await site.sleep(2000);
    for (const machine of site.machines) machine.kill();
    for (const machine of site.machines.slice(0, copies))
      restoreMemberFilesFromCopy(site, machine, machine.drive.volume.copy().root);
    for (const machine of site.machines.slice(0, 2)) machine.start();
    await site.sleep(waitMs);
    const answer = await site.callEtcdApi(first, etcdRequest("KV/Range", [1, "key"]));
    expect(typeof answer === "string" ? answer : answer.repeatedMessageField(2).length).toBe(1);
  }),
);
